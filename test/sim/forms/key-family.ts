/** A family is a set of keys with one journal, on which several clients run random jobs. */
import type { DumpItem } from '../../../src/backup/values/dump-item.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import type { NodeWorld } from '../node/sim-node.js';
import type { SimRandom } from '../random.js';
import { Census } from './census.js';
import { Draws } from './draws.js';
import type { FormPlan } from './form-plan.js';
import { expiringHashModel, hashModel, setModel } from './hash-models.js';
import { Journal } from './journal.js';
import { listModel } from './list-model.js';
import { ModelKey, type AnyModelKey, type Step } from './model-keys.js';
import { sortedSetModel } from './sorted-set-model.js';
import { streamModel } from './stream-model.js';
import { stringModel } from './string-model.js';
import type { TypeModel } from './type-model.js';

/** Sends the steps as one job, and returns their normalized replies. */
export type Send = (
  steps: readonly Step[],
) => Promise<readonly RedisValue[] | 'failed' | 'unknown'>;

export interface FamilyOptions extends FormPlan {
  readonly world: NodeWorld;
  readonly random: SimRandom;
  /** The hash tags over which the keys are spread. */
  readonly tags: readonly string[];
}

export class KeyFamily {
  readonly journal: Journal;
  private readonly options: FamilyOptions;
  private readonly draws: Draws;
  private readonly census: Census;
  private readonly keys: readonly AnyModelKey[];
  private finalEntries = '';

  constructor(name: string, options: FamilyOptions) {
    const { world, random, tags, thresholds, typesPerFamily } = options;
    const drawTag = (): string => `{${random.pick(tags)}}`;
    // The operator pins keys that begin with `l`.
    const createTwins = <V>(model: TypeModel<V>): AnyModelKey[] =>
      ModelKey.createTwins(model, [
        `${drawTag()}form/${name}/${model.name}`,
        `${drawTag()}loose/${name}/${model.name}`,
      ]);
    const twins = [
      createTwins(stringModel),
      createTwins(listModel),
      createTwins(setModel),
      createTwins(hashModel),
      createTwins(expiringHashModel),
      createTwins(sortedSetModel),
      createTwins(streamModel),
    ];
    this.options = options;
    this.draws = new Draws(random, thresholds);
    this.keys = random.shuffled(twins).slice(0, typesPerFamily).flat();
    this.journal = new Journal(`${drawTag()}form/${name}/journal`);
    this.census = new Census(world, thresholds, this.journal.key.name);
  }

  /** Runs a job of random writes and reads. */
  async write(send: Send): Promise<void> {
    const { draws, journal } = this;
    const { world, random } = this.options;
    const own = draws.several(8, () => {
      const key = this.pickKey();
      if (random.chance(0.3)) return [key.drawRead(draws, journal.likely)];
      const steps = key.drawWrite(draws, journal.likely);
      for (const step of steps) step.run(journal.likely);
      return steps;
    });
    await journal.write(own.flat(), async (steps) => {
      const outcome = await send(steps);
      if (outcome === 'unknown') world.coverage.count('forms: job with an unknown outcome');
      if (typeof outcome === 'string') return outcome;
      const keys = new Set(steps.map(({ key }) => key));
      const tags = new Set([...keys].map((key) => key.slice(0, key.indexOf('}'))));
      world.coverage.count(tags.size > 1 ? 'forms: job across slots' : 'forms: job in one slot');
      for (const key of keys) if (key !== journal.key.name) await this.census.sample(key);
      return outcome;
    });
  }

  /** Sends one read alone, or several in a job. */
  async read(send: Send): Promise<void> {
    const { draws, journal } = this;
    const drawRead = (): Step => this.pickKey().drawRead(draws, journal.likely);
    const isAlone = draws.random.chance(0.5);
    const steps = isAlone ? [drawRead()] : [journal.readPosition(), ...draws.several(6, drawRead)];
    await this.observe('a read', steps, send);
  }

  /** Reads the journal and all values in one job, and returns whether that has succeeded. */
  async readFinalState(send: Send): Promise<boolean> {
    const replies = await this.observe('the final state', this.readAll(), send);
    this.finalEntries = String(replies?.[0] ?? '');
    return replies !== undefined;
  }

  /** Records the items of a backup that began when the journal had `positionMin` entries. */
  observeBackup(items: readonly DumpItem[], positionMin: number): void {
    const replies = [this.journal.key, ...this.keys].flatMap((key) => {
      const own = items.filter((item) => Buffer.from(item.key).toString() === key.name);
      return key.convertDump(own.flatMap(decodeItem));
    });
    this.journal.observe({ what: 'a backup', steps: this.readAll(), replies, positionMin });
  }

  /** Records the value that a watch or a range has shown for a string, if the key is of this family. */
  observeString(name: string, value: string): void {
    const steps = this.keys.find((key) => key.name === name)?.readAll();
    if (steps !== undefined)
      this.journal.observe({ what: 'a watch or range', steps, replies: [value], positionMin: 0 });
  }

  /** Throws unless the model explains all that was seen. Call it after `readFinalState`. */
  check(): void {
    this.census.countRewrites(this.journal.replay(this.finalEntries));
  }

  private readAll(): readonly Step[] {
    return [this.journal.readEntries(), ...this.keys.flatMap((key) => key.readAll())];
  }

  private async observe(
    what: string,
    steps: readonly Step[],
    send: Send,
  ): Promise<readonly RedisValue[] | undefined> {
    const positionMin = this.journal.position;
    const replies = await send(steps);
    if (typeof replies === 'string') return undefined;
    this.journal.observe({ what, steps, replies, positionMin });
    this.options.world.coverage.count('forms: read');
    return replies;
  }

  /** Prefers the first of two twins, so that it gets long runs of changes. */
  private pickKey(): AnyModelKey {
    const { random, typesPerFamily } = this.options;
    const key = this.keys[2 * random.integer(0, typesPerFamily - 1) + Number(random.chance(0.25))];
    if (key === undefined) throw new RangeError('a family has two keys of each type');
    return key;
  }
}

/** Returns the value of a string, or the strings of a part of a collection. */
function decodeItem({ value, part }: DumpItem): string[] {
  const text = Buffer.from(value).toString();
  if (part === undefined) return [text];
  const strings: string[] = [];
  for (let next = parse(text, 0); next !== undefined; next = parse(text, next.end))
    strings.push(String(next.value));
  return strings;
}
