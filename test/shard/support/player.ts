/**
 * Converts random steps into the commands that a leader would propose, with timestamps and due
 * keys.
 */
import {
  encodeExpire,
  encodeCommitsCommand,
  encodeTimeCommand,
  encodeWrites,
  type DueRecord,
} from '../../../src/shard/apply/codecs/command-codec.js';
import type { Write } from '../../../src/shard/apply/command.js';
import { slotOf } from '../../../src/slots/slot.js';
import {
  encodeCommit,
  type OptimisticCommit,
} from '../../../src/shard/apply/commands/optimistic-commit.js';
import { SimRandom } from '../../sim/random.js';
import { bytes, text } from './command-texts.js';
import { sweptFrom } from './expanded.js';
import type { Step, TimedStep } from './random-commands.js';
import { keys } from './random-commands.js';
import { CollectionWork } from './random-collections.js';
import type { Replica } from './replica.js';

export type Played =
  | { readonly kind: 'writes'; readonly logTimeMs: number; readonly writes: readonly Write[] }
  | { readonly kind: 'expire'; readonly logTimeMs: number; readonly due: readonly DueRecord[] }
  | { readonly kind: 'time'; readonly logTimeMs: number }
  | { readonly kind: 'run'; readonly logTimeMs: number; readonly run: OptimisticCommit };

const firstMs = 1000;
const slots = [...new Set(keys.map((key) => slotOf(bytes(key))))];

export class Player {
  private readonly leader: Replica;
  private readonly sent: Write[] = [];
  private readonly expired: (readonly DueRecord[])[] = [];
  private works = 0;

  /** Due keys are read from the expiry index of `leader`. */
  constructor(leader: Replica) {
    this.leader = leader;
  }

  async play({ step, passedMs }: TimedStep): Promise<Played> {
    const base = Math.max(firstMs, this.leader.machine.logTimeMs);
    const logTimeMs = base + passedMs;
    if (step.kind === 'time') return { kind: 'time', logTimeMs };
    if (step.kind === 'expire' || step.kind === 'lateExpire')
      return { kind: 'expire', logTimeMs, due: await this.due(step, logTimeMs) };
    if (step.kind === 'collections')
      return { kind: 'run', logTimeMs, run: await this.onCollections(step.seed) };
    if (step.kind === 'run') return { kind: 'run', logTimeMs, run: await this.planned(step) };
    const writes = step.kind === 'writes' ? this.stamped(step.writes, base) : this.again(step.ago);
    this.sent.push(...writes);
    return { kind: 'writes', logTimeMs, writes };
  }

  private async planned({
    read,
    effects,
  }: Extract<Step, { kind: 'run' }>): Promise<OptimisticCommit> {
    const found = read.map(async (key) => {
      const kv = await this.leader.get(text(key));
      return { key, revision: kv?.revision ?? 0 };
    });
    const names = new Set(read.map(text));
    return {
      readSet: await Promise.all(found),
      writeSet: effects.filter(({ key }) => names.has(text(key))),
    };
  }

  private onCollections(seed: number): Promise<OptimisticCommit> {
    const random = new SimRandom(seed);
    const tag = random.pick(['{1}', '{2}']) ?? '';
    const [one = '', other = ''] = random.chance(0.5) ? ['a', 'b'] : ['b', 'c'];
    return new CollectionWork(random, ++this.works).plan(this.leader, [tag + one, tag + other]);
  }

  private stamped(writes: readonly Write[], base: number): readonly Write[] {
    return writes.map(({ operation, session }) => ({
      operation,
      session:
        session === undefined ? undefined : { ...session, notAfterMs: base + session.notAfterMs },
    }));
  }

  private again(ago: number): readonly Write[] {
    const write = this.sent[this.sent.length - 1 - ago];
    return write === undefined ? [] : [write];
  }

  private async due(
    step: Extract<Step, { kind: 'expire' | 'lateExpire' }>,
    logTimeMs: number,
  ): Promise<readonly DueRecord[]> {
    if (step.kind === 'lateExpire') return this.expired[this.expired.length - 1 - step.ago] ?? [];
    const found = await Promise.all(slots.map((slot) => sweptFrom(this.leader, slot, 2)));
    const due = found.flat().filter(({ dueMs }) => dueMs <= logTimeMs);
    this.expired.push(due);
    return due;
  }
}

export function encode(played: Played): Uint8Array {
  switch (played.kind) {
    case 'writes':
      return encodeWrites(played.writes, played.logTimeMs);
    case 'expire':
      return encodeExpire(played.due, played.logTimeMs);
    case 'time':
      return encodeTimeCommand(played.logTimeMs);
    case 'run':
      return encodeCommitsCommand([encodeCommit(played.run)], played.logTimeMs);
  }
}
