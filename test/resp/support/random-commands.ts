/**
 * Differential testing: random commands must get byte-identical replies from Quorate and
 * redis-server.
 */
import { strictEqual } from 'node:assert/strict';
import { Random } from '../../../raft/random.js';
import type { RespVersion } from '../../../src/resp/protocol/reply.js';
import { MemoryRedis } from './memory-redis.js';
import type { RealRedis } from './real-redis.js';
import { connectToFollower, type CommandTarget } from './through-follower.js';

export interface RandomCommands {
  readonly seed: number;
  readonly count: number;
  readonly version?: RespVersion;
  /** Command templates, for example 'SET key value option*'. */
  readonly commands: readonly string[];
  /**
   * The choices for each placeholder in `commands`. A choice may have several arguments and further
   * placeholders. A trailing star expands to between zero and three choices.
   */
  readonly words: Readonly<Record<string, readonly string[]>>;
  /** Names of commands that may reply with their elements in another order. */
  readonly unordered?: readonly string[];
  /** Removes what may differ, such as times, from the text of a reply. */
  readonly mask?: (reply: string, name: string) => string;
}

/** Collections with one record per element differ from Redis in element order and cursors. */
const ownOrder = /^(H|S|SORT_RO|DUMP)/i;
const scans = /SCAN$/i;

/**
 * Compares replies from an empty keyspace, first with single-record collections, then with one
 * record per element.
 */
export async function expectSameReplies(
  real: RealRedis | undefined,
  commands: RandomCommands,
): Promise<void> {
  if (real === undefined) throw new Error('redis-server does not run');
  const { version = 2 } = commands;
  for (const isSpread of [false, true]) {
    const follower = await connectToFollower(version, isSpread);
    if (follower === undefined) break;
    // Redis promises no order for ZSCAN, and within a pipeline ours is the order of insertion.
    const unordered = [...(commands.unordered ?? []), 'ZSCAN'];
    await compare(real, (all) => sendPipelined(follower, all), { ...commands, unordered }, false);
    if (isSpread) return;
  }
  for (const hasRecords of [false, true]) {
    const memory = new MemoryRedis(hasRecords);
    memory.version = version;
    memory.nowMs = Date.now();
    await compare(real, (all) => sendOneByOne(memory, all), commands, hasRecords);
  }
}

type Argvs = readonly (readonly Buffer[])[];

function sendPipelined(target: CommandTarget, argvs: Argvs): Promise<readonly Buffer[]> {
  return Promise.all(argvs.map((argv) => target.send(argv)));
}

async function sendOneByOne(target: CommandTarget, argvs: Argvs): Promise<readonly Buffer[]> {
  const replies: Buffer[] = [];
  for (const argv of argvs) replies.push(await target.send(argv));
  return replies;
}

/** The choices for each placeholder, or a function that makes one up. */
export type Words = Readonly<Record<string, readonly string[] | (() => string)>>;

/**
 * Replaces the placeholders in a template. A trailing star expands to between zero and three
 * choices, and a trailing question mark to zero or one.
 */
export function expandTemplate(template: string, words: Words, random: Random): readonly string[] {
  return template.split(' ').flatMap((word) => {
    const choices = words[word.replace(/[*?]$/, '')];
    if (choices === undefined) return [word];
    const times = word.endsWith('*')
      ? random.nextInt(4)
      : word.endsWith('?')
        ? random.nextInt(2)
        : 1;
    return Array.from({ length: times }, () => {
      const choice = typeof choices === 'function' ? choices() : pick(choices, random);
      return expandTemplate(choice, words, random);
    }).flat();
  });
}

export function pick<T>(choices: readonly T[], random: Random): T {
  const choice = choices[random.nextInt(choices.length)];
  if (choice === undefined) throw new RangeError('there is nothing to choose from');
  return choice;
}

/** Expands randomly chosen templates to commands. */
export function drawCommands({
  seed,
  count,
  commands,
  words,
}: RandomCommands): readonly (readonly string[])[] {
  const random = new Random(seed);
  return Array.from({ length: count }, () => expandTemplate(pick(commands, random), words, random));
}

async function compare(
  real: RealRedis,
  sendAll: (argvs: Argvs) => Promise<readonly Buffer[]>,
  {
    seed,
    count,
    version = 2,
    commands: all,
    words,
    unordered = [],
    mask = (reply) => reply,
  }: RandomCommands,
  hasRecords: boolean,
): Promise<void> {
  const commands = all.filter((text) => !hasRecords || !scans.test(text.split(' ')[0] ?? ''));
  await real.send([Buffer.from('HELLO'), Buffer.from(String(version))]);
  await real.send([Buffer.from('FLUSHALL')]);
  const drawn = drawCommands({ seed, count, commands, words });
  const argvs = drawn.map((command) => command.map((word) => Buffer.from(word, 'latin1')));
  const [theirs, ours] = [await sendPipelined(real, argvs), await sendAll(argvs)];
  for (const [at, [name = '']] of drawn.entries()) {
    const isUnordered = unordered.includes(name) || (hasRecords && ownOrder.test(name));
    const [actual, expected] = [ours, theirs].map((replies) =>
      mask(textOf(replies[at], isUnordered), name),
    );
    if (actual === expected) continue;
    const last = drawn.slice(Math.max(0, at - 19), at + 1).map((command) => command.join(' '));
    const form = hasRecords ? 'records of elements' : 'small collections';
    strictEqual(
      actual,
      expected,
      `seed ${seed}, ${form}, the last of ${at + 1}:\n${last.join('\n')}`,
    );
  }
}

function textOf(reply: Buffer | undefined, isUnordered: boolean): string {
  const text = reply?.toString('latin1') ?? '';
  return isUnordered ? text.split('\r\n').sort().join('\r\n') : text;
}
