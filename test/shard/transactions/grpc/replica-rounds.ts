/** Runs rounds directly on state machines, without reservations or two-phase commit. */
import { groupId } from '../../../../raft/index.js';
import { Call } from '../../../../src/shard/base/call.js';
import { slotKey } from '../../../../storage/index.js';
import type { Write, WriteResult } from '../../../../src/shard/apply/command.js';
import { encodeCommitCommand } from '../../../../src/shard/apply/transactions/commands.js';
import { isServing } from '../../../../src/shard/migration/slot-state.js';
import { TimeScale } from '../../../../src/shard/base/time-scale.js';
import type { SlotQuery } from '../../../../src/shard/transactions/calls.js';
import type {
  LoadedKey,
  RoundExecutor,
  RoundJob,
  RoundReader,
  RoundRunner,
  SlotSnapshot,
} from '../../../../src/shard/transactions/job.js';
import { writeInRound } from '../../../../src/shard/transactions/grpc/txn-executor.js';
import { text } from '../../support/command-texts.js';
import type { Replica } from '../../support/replica.js';

const round = { shard: groupId(1), generation: 0, term: 1, counter: 1 };

export class ReplicaRounds implements RoundRunner {
  /** The keys whose shards have full disks. */
  keysOnFullDisks: readonly string[] = [];
  private readonly replicas: readonly Replica[];
  private jobs: RoundJob[] = [];
  private executor: RoundExecutor<RoundJob> | undefined;

  constructor(...replicas: readonly Replica[]) {
    this.replicas = replicas;
  }

  submit<J extends RoundJob>(job: J, executor: RoundExecutor<J>): void {
    this.jobs.push(job);
    this.executor = executor as unknown as RoundExecutor<RoundJob>;
  }

  /** Executes the writes as the jobs of one round. */
  async write(writes: readonly Write[], logTimeMs = 1000): Promise<readonly WriteResult[]> {
    const replies = writes.map((write) => writeInRound(this, write, new Call()));
    const { jobs, executor } = this;
    this.jobs = [];
    if (executor === undefined) return [];
    const { parts, finished } = await executor.execute(jobs, await this.read(jobs, logTimeMs));
    for (const replica of this.replicas) {
      const own = parts.filter(({ slot }) => isServing(replica.machine.slotState(slot)));
      if (own.length === 0) continue;
      const commit = encodeCommitCommand({ round, parts: own, participants: [] }, logTimeMs);
      const [result] = await replica.apply([commit]);
      if (result?.votes?.[0] !== 'valid') throw new Error('the commit was refused');
    }
    for (const deliver of finished.values()) deliver(undefined);
    return (await Promise.all(replies)).flatMap(({ results }) => results);
  }

  private async read(jobs: readonly RoundJob[], logMs: number): Promise<RoundReader> {
    const time = { wallMs: logMs, logMs, scale: TimeScale.identity };
    const declared = new Map<string, LoadedKey>();
    for (const key of jobs.flatMap(({ keys }) => keys))
      declared.set(text(key), await this.load(key, time));
    return {
      time,
      isFull: false,
      find: (key) => declared.get(text(key)),
      load: async (keys) => {
        for (const key of keys) declared.set(text(key), await this.load(key, time));
        return 'leader' as const;
      },
      prefetch: () => Promise.resolve(),
      signal: new AbortController().signal,
      beginJob: () => undefined,
      holdSlots: () => Promise.reject(new Error('gRPC writes list no keys')),
      holdsSlots: () => false,
      listOnce: (_, list) => list(),
      pause: () => Promise.resolve(),
      discardQueries: () => undefined,
      loadHeads: (keys) => Promise.all(keys.map((key) => this.load(key, time))),
    };
  }

  private async load(key: Uint8Array, time: RoundReader['time']): Promise<LoadedKey> {
    const owner = this.replicas.find(({ machine }) =>
      isServing(machine.slotState(machine.findSlot(key))),
    );
    if (owner === undefined) throw new Error(`no shard serves ${text(key)}`);
    const { machine, engine, prefix } = owner;
    const slot = machine.findSlot(key);
    const { epoch, change, instance } = machine.slotState(slot);
    const query = async (asked: SlotQuery): Promise<unknown> => {
      if (asked.kind !== 'record') throw new Error(`a query of kind ${asked.kind}`);
      const engineKey = slotKey(prefix, { slot, instance }, asked.recordKind, asked.key);
      return { kind: 'record', record: (await engine.getMany([engineKey]))[0] };
    };
    const [record] = await engine.getMany([machine.valueKey(slot, key)]);
    const state = {
      slot,
      epoch,
      change,
      time,
      isTimeCurrent: true,
      isDiskFull: this.keysOnFullDisks.includes(text(key)),
    };
    return {
      record,
      slot: { ...state, historyPosition: '', query: query as SlotSnapshot['query'] },
    };
  }
}
