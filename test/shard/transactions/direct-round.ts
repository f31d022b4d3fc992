/** Plays a coordinator by hand, with direct calls to one participant. */
import { groupId } from '../../../raft/index.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { Decision, RoundId } from '../../../src/shard/apply/transactions/part.js';
import { decodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import type { Shard } from '../../../src/shard/shard.js';
import type { Claim, ReserveReply, RoundVote } from '../../../src/shard/transactions/calls.js';
import { bytes, text } from '../support/command-texts.js';
import { store } from '../support/planted-locks.js';

export type Granted = Extract<ReserveReply, { kind: 'granted' }>;

/** A promise whose state a test can read. */
export interface Tracked<T> {
  value?: T;
  error?: KvError;
  isPending: boolean;
}

export function track<T>(promise: Promise<T>): Tracked<T> {
  const tracked: Tracked<T> = { isPending: true };
  promise.then(
    (value) => Object.assign(tracked, { value, isPending: false }),
    (error: unknown) => {
      if (!(error instanceof KvError)) throw error;
      Object.assign(tracked, { error, isPending: false });
    },
  );
  return tracked;
}

export function requireGranted(reply: ReserveReply | undefined): Granted {
  if (reply?.kind !== 'granted') throw new Error(`the reply is ${reply?.kind ?? 'missing'}`);
  return reply;
}

export function listValues(reply: ReserveReply | undefined): readonly (string | undefined)[] {
  return requireGranted(reply).keys.map(({ record }) => record && text(decodeValue(record).bytes));
}

let roundCount = 0;

export class DirectRound {
  readonly id: RoundId;
  readonly claim: Claim;
  private readonly shard: Shard;
  private readonly grantsByKey = new Map<string, Granted['slots'][number]>();

  /** By default, a round with a lower coordinator is older. */
  constructor(shard: Shard, coordinator: number, arrivedAtMs = coordinator) {
    this.shard = shard;
    this.id = { shard: groupId(coordinator), generation: 0, term: 1, counter: ++roundCount };
    this.claim = { round: this.id, arrivedAtMs };
  }

  async reserve(...keys: readonly string[]): Promise<ReserveReply> {
    const { claim } = this;
    const reply = await this.shard.transactions.reserve({ claim, keys: keys.map(bytes) });
    if (reply.kind !== 'granted') return reply;
    for (const [n, key] of keys.entries())
      for (const each of reply.slots)
        if (each.slot === reply.keys[n]?.slot) this.grantsByKey.set(key, each);
    return reply;
  }

  /** Prepares a write of a key that the round has reserved. */
  prepare(key: string, value: string): Promise<RoundVote> {
    const granted = this.grantsByKey.get(key);
    if (granted === undefined) throw new Error(`${key} was not granted`);
    const { slot, change } = granted;
    const parts = [{ slot, change, readSet: [], changes: [{ writeSet: [store(key, value)] }] }];
    return this.shard.transactions.prepare({ round: this.id, parts });
  }

  /** Reserves a key's slot, and locks it with a prepared write. */
  async lock(key: string, value: string): Promise<this> {
    requireGranted(await this.reserve(key));
    if ((await this.prepare(key, value)) !== 'valid') throw new Error('the prepare was refused');
    return this;
  }

  finish(decision: Decision = 'committed'): Promise<void> {
    return this.shard.transactions.finish({ round: this.id, decision });
  }
}
