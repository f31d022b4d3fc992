/**
 * Builds heavy Redis requests from templates such as `SUNIONSTORE new:set2 set`.
 *
 * - The name of a fixture stands for its keys. `new:` or `drop:` before it is the request's effect on
 *   it, and `=v` after it puts a value after each key.
 * - `#keys` is a number of `Sizes`, and `<members>` an entry of `placeholders`.
 * - `;` separates the commands of a pipeline, and `each` repeats a command for each of its keys.
 */
import { createHash } from 'node:crypto';
import { jobBudget } from '../../../src/config/job-budget.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { commands } from '../../../src/resp/commands/command-table.js';
import { extractKeys } from '../../../src/resp/definition/command.js';
import { encodeCommands, type Words } from '../load/resp-connection.js';
import {
  computeSizes,
  elementWords,
  fixtures,
  generate,
  type FixtureUse,
  type Sizes,
} from './fixtures.js';
import type { HeavyClient, HeavyRequest } from './heavy-request.js';
import { listScatteredKeys } from './keys.js';

type Placeholder = (client: HeavyClient) => Words | Promise<Words>;

const repeatWords =
  (size: keyof Sizes, build: (n: number) => Words, divisor = 1): Placeholder =>
  ({ sizes }) =>
    generate(Math.ceil(sizes[size] / divisor), build).flat();

const readKeysScript = "for _, k in ipairs(KEYS) do redis.call('GET', k) end return #KEYS";
const { member, field, scored, place } = elementWords;

const placeholders: Readonly<Record<string, Placeholder>> = {
  members: repeatWords('elements', member),
  names: repeatWords('pairs', member),
  fields: repeatWords('pairs', field),
  scored: repeatWords('pairs', scored),
  places: repeatWords('triples', place),
  ids: repeatWords('triples', (n) => [`${n + 1}`]),
  // XCLAIM gets fewer ids, because it reaches a job's time limit before the limit on records.
  'some-ids': repeatWords('triples', (n) => [`${n + 1}`], 3),
  'counted-ids': ({ sizes }) => {
    const ids = generate(Math.ceil(sizes.triples / 3), (n) => `${n + 1}`);
    return [`${ids.length}`, ...ids];
  },
  zeros: repeatWords('keys', () => ['0']),
  channels: repeatWords('operations', (n) => [`{c}${n}`]),
  'bit-gets': repeatWords('triples', (n) => ['GET', 'u8', `#${n}`]),
  'bit-sets': repeatWords('pairs', (n) => ['SET', 'u8', `#${n}`, '0'], 2),
  'command-names': repeatWords('elements', () => ['get']),
  patterns: () => generate(defaultLimits.keyBytesMax / 4, (n) => `*${n.toString(36)}`),
  absent: ({ sizes }) => listScatteredKeys('a:', sizes.keys),
  value: ({ sizes }) => ['\0'.repeat(sizes.bytes)],
  // Chunks of zeros would not be stored.
  string: ({ sizes }) => ['v'.repeat(sizes.stringBytes)],
  'swap-string': () => ["return redis.call('GETSET', KEYS[1], ARGV[1])"],
  text: () => ['ab'.repeat(2047)],
  glob: () => ['*?'.repeat(defaultLimits.keyBytesMax / 2)],
  'too-many-keys': () => listScatteredKeys('a:', jobBudget.keys + 1),
  'too-many-members': () => generate(jobBudget.records + 1, member).flat(),
  dump: async ({ redis, sizes }) => {
    // The payload is one value, in which a member takes about 12 bytes.
    await redis.run([
      ['SADD', 'dumped', ...generate(Math.min(sizes.bytes / 12, sizes.elements), member).flat()],
    ]);
    return [(await redis.run([['DUMP', 'dumped']])).lastBulk?.toString('latin1') ?? ''];
  },
  'read-keys': () => [readKeysScript],
  'read-keys-sha': async ({ redis }) => {
    await redis.run([['SCRIPT', 'LOAD', readKeysScript]]);
    return [createHash('sha1').update(readKeysScript).digest('hex')];
  },
  'write-undeclared': () => ["for _, k in ipairs(ARGV) do redis.call('SET', k, 'v') end"],
  'write-budget': ({ sizes }) => [
    `local v = string.rep('v', ${sizes.bytes})
     for n = 2, ${jobBudget.bytes / defaultLimits.valueBytesMax} do redis.call('SET', '{out}' .. n, v) end`,
  ],
  'slow-match': () => ["return string.find(string.rep('a', 100000), '.-.-b')"],
  'endless-loop': () => ['while true do end'],
  'json-of-list': () => ["return cjson.decode(cjson.encode(redis.call('LRANGE', KEYS[1], 0, -1)))"],
  'long-script': ({ sizes }) => [`local a=0 ${'a=a+1 '.repeat(sizes.bytes / 6)}`],
};

function parseFixtureUse(word: string): FixtureUse | undefined {
  const [, effect, fixture = ''] = /^(?:(new|drop):)?(\w+)(?:=v)?$/.exec(word) ?? [];
  if (!fixtures.has(fixture)) return undefined;
  return { fixture, effect: effect === 'new' || effect === 'drop' ? effect : 'keep' };
}

/** Reduces the sizes for a command without `isBulk`, whose arguments are limited by `--batch-length-max`. */
function limitArguments(sizes: Sizes): Sizes {
  const { elements, pairs, triples } = computeSizes((0.99 * sizes.operations) / jobBudget.records);
  return { ...sizes, keys: pairs, operations: elements, elements, pairs, triples };
}

function parseWord(word: string, isBulk: boolean): Placeholder {
  const fixture = fixtures.get(parseFixtureUse(word)?.fixture ?? '');
  if (fixture !== undefined)
    return ({ sizes }) =>
      fixture.listKeys(sizes).flatMap((key) => (word.endsWith('=v') ? [key, 'v'] : key));
  if (word.startsWith('#')) return ({ sizes }) => [sizes[word.slice(1) as keyof Sizes].toString()];
  if (!word.startsWith('<')) return () => [word];
  const placeholder = placeholders[word.slice(1, -1)];
  if (placeholder === undefined) throw new RangeError(`there is no placeholder ${word}`);
  if (isBulk) return placeholder;
  return (client) => placeholder({ ...client, sizes: limitArguments(client.sizes) });
}

function findFirstKey(pipeline: readonly Words[]): string | undefined {
  for (const words of pipeline) {
    const command = commands.get(words[0]?.toLowerCase() ?? '');
    const argv = words.map((word) => Buffer.from(word, 'latin1'));
    const key = command && extractKeys(command, argv)[0];
    if (key !== undefined) return key.toString('latin1');
  }
  return undefined;
}

export function defineRedisRequest(template: string): HeavyRequest {
  const lines = template.split('; ').map((line) => {
    const [name = '', ...words] = line.replace(/^each /, '').split(' ');
    const command = commands.get(name.toLowerCase());
    const isBulk = command?.kind === 'slot' && command.isBulk;
    const isRepeated = line.startsWith('each ');
    const args = words.map((word) => parseWord(word, isBulk || isRepeated));
    return { name, words, args, isRepeated };
  });
  return {
    name: template.replaceAll(/(new|drop):/g, ''),
    commands: lines.map(({ name }) => name.toLowerCase()),
    database: 0,
    uses: lines.flatMap(({ words }) => words.flatMap((word) => parseFixtureUse(word) ?? [])),
    prepare: async (client) => {
      const pipeline: Words[] = [];
      for (const { name, args, isRepeated } of lines) {
        const [first = [], ...rest] = await Promise.all(args.map(async (arg) => arg(client)));
        if (isRepeated) for (const key of first) pipeline.push([name, key, ...rest.flat()]);
        else pipeline.push([name, ...first, ...rest.flat()]);
      }
      const request = encodeCommands(pipeline);
      const send = async (): Promise<string> => {
        const { head, error } = await client.redis.send(request);
        if (error !== undefined) throw new Error(error);
        return head;
      };
      return { key: findFirstKey(pipeline) ?? 'k:0', send };
    },
  };
}
