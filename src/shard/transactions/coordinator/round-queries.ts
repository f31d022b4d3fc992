/**
 * Answers a round's queries for the elements of its slots. A replica on this node answers at once if it
 * has the data at hand. All other queries wait briefly, so that those for one shard share a call.
 *
 * Invariant: only queries within the round's time slice skip that wait. For example, HMGET of 2,000 fields
 * reads them one by one for 5 ms, and the rest in a call that yields to the event loop.
 */
import type { GroupId } from '../../../../raft/index.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import { runAsMicrotask, type Clock } from '../../../runtime/clock.js';
import { addToGroup } from '../../../runtime/collections.js';
import type { TimeSlice } from '../../../runtime/time-slice.js';
import type { ReadReply, ReadRequest, SlotAnswer } from '../calls.js';
import type { LocalReads } from './local-reads.js';
import { classifyRefusal, getAt, type RoundCalls } from './round-calls.js';

type Queries = ReadRequest['queries'];

interface PendingQuery {
  readonly query: Queries[number];
  readonly resolve: (answer: SlotAnswer) => void;
  readonly reject: (error: unknown) => void;
}

export interface RoundQueriesOptions {
  readonly clock: Clock;
  readonly calls: RoundCalls;
  readonly slice: TimeSlice;
  readonly localReads: LocalReads | undefined;
  readonly readAtLeader: (shard: GroupId, queries: Queries) => Promise<ReadReply>;
  /** Resolves when the next queries may be sent. If it rejects, they fail. The default is the end of the tick. */
  readonly waitToSend: (() => Promise<void>) | undefined;
  /** Called before answers are delivered. If it throws, their queries fail. */
  readonly onAnswers: (answers: readonly SlotAnswer[]) => void;
}

export class RoundQueries {
  private readonly options: RoundQueriesOptions;
  private readonly pending = new Map<GroupId, PendingQuery[]>();
  /** True while a lone query waits for the disk. Those that follow it then share a call. */
  private isWaiting = false;

  constructor(options: RoundQueriesOptions) {
    this.options = options;
  }

  /** Throws or rejects with `RoundInterrupted`. */
  ask(shard: GroupId, query: Queries[number]): Awaitable<SlotAnswer> {
    const { localReads, slice } = this.options;
    if (localReads?.hasView(shard) !== true || this.isWaiting || slice.isUsedUp)
      return this.enqueue(shard, query);
    const local = localReads.answer(shard, [query]);
    if (!(local instanceof Promise)) return this.accept(shard, query, local);
    this.isWaiting = true;
    return local
      .finally(() => (this.isWaiting = false))
      .then((answers) => this.accept(shard, query, answers));
  }

  private accept(
    shard: GroupId,
    query: Queries[number],
    answers: readonly SlotAnswer[] | undefined,
  ): Awaitable<SlotAnswer> {
    if (answers === undefined) return this.enqueue(shard, query);
    this.options.onAnswers(answers);
    return getAt(answers, 0);
  }

  private enqueue(shard: GroupId, query: Queries[number]): Promise<SlotAnswer> {
    return new Promise((resolve, reject) => {
      if (addToGroup(this.pending, shard, { query, resolve, reject }) > 1) return;
      const { clock, localReads, waitToSend } = this.options;
      const send = (): void => {
        const pending = this.takePending(shard);
        this.send(shard, pending).catch((error: unknown) => {
          rejectAll(pending, error);
        });
      };
      // A round does not wait in the run queue, because its reservations keep other jobs waiting.
      if (localReads?.hasView(shard) === true) runAsMicrotask(send);
      else if (waitToSend === undefined) clock.atEndOfTick(send);
      else
        waitToSend().then(send, (error: unknown) => {
          rejectAll(this.takePending(shard), error);
        });
    });
  }

  private takePending(shard: GroupId): readonly PendingQuery[] {
    const pending = this.pending.get(shard) ?? [];
    this.pending.delete(shard);
    return pending;
  }

  private async send(shard: GroupId, pending: readonly PendingQuery[]): Promise<void> {
    const queries = pending.map(({ query }) => query);
    const answers = await this.fetchAnswers(shard, queries);
    this.options.onAnswers(answers);
    for (const [at, { resolve }] of pending.entries()) resolve(getAt(answers, at));
  }

  private async fetchAnswers(shard: GroupId, queries: Queries): Promise<readonly SlotAnswer[]> {
    const { calls, localReads, readAtLeader, slice } = this.options;
    if (localReads !== undefined) {
      await slice.pause();
      const answers = await localReads.answer(shard, queries);
      if (answers !== undefined) return answers;
      // A leader relies on the reservation to keep a collection in its slot between two queries, so confirm first.
      await localReads.confirm();
    }
    const reply = await calls.ask({ shard, send: () => readAtLeader(shard, queries) });
    return reply.kind === 'answered' ? reply.answers : calls.fail(classifyRefusal(reply.kind));
  }
}

function rejectAll(pending: readonly PendingQuery[], error: unknown): void {
  for (const { reject } of pending) reject(error);
}
