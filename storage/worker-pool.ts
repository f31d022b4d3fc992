/**
 * Worker threads that share the main thread's RocksDB handle. A thread starts when a call finds no
 * idle one, and ends after a period without calls, so an idle node has none.
 *
 * If a thread cannot start, for example at the limit of processes or open files, none of its calls
 * has run. They then run on the main thread, one per event-loop tick, which is slower but correct.
 *
 * Invariant: the database outlives every thread, because the handle is a raw pointer. Only the main
 * thread closes the database, and only after `close` has resolved.
 */
import { setImmediate as nextTick } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';
import type { RocksLevel } from 'rocksdb';
import { EngineClosed, type ExportAddress } from './engine.js';

/** A function that runs in a worker thread. Its input and result cross threads by structured cloning. */
export interface WorkerFunction<I, O> extends ExportAddress {
  run(db: RocksLevel, input: I): O | Promise<O>;
}

/** The message that asks a thread for a call. A thread answers its calls in order. */
export interface WorkerRequest extends ExportAddress {
  readonly input: unknown;
}

export type WorkerReply =
  | { readonly kind: 'returned'; readonly result: unknown }
  | { readonly kind: 'threw'; readonly error: Error };

/** A thread sends `started` before it takes its first call. */
export type WorkerMessage = WorkerReply | { readonly kind: 'started' };

export interface WorkerPoolOptions {
  readonly db: RocksLevel;
  /** The maximum number of threads. Further calls queue on the least busy one. */
  readonly sizeMax: number;
  /**
   * If true, threads start one at a time, and calls do not wait for them. A start takes a core for
   * about 0.1 s, so many at once can starve the event loop until an election begins.
   */
  readonly startsGradually?: boolean;
  /** A thread ends after this long without a call or lease. */
  readonly idleMsMax?: number;
  /** Called when a started thread exits unexpectedly. Its calls reject with the returned error. */
  readonly onDeath: (cause: Error) => Error;
}

/** Keeps one thread alive for a series of calls that share state in it, such as an iterator. */
export interface WorkerLease {
  call<I, O>(target: WorkerFunction<I, O>, input: I): Promise<O>;
  /** Ends the lease. It must be called exactly once. */
  release(): void;
}

const defaultIdleMsMax = 10_000;
/** Tasks create many short-lived buffers, which only a garbage collection frees. A small young generation keeps them few. */
const youngGenerationMib = 8;

export class WorkerPool {
  /** The number of threads that could not start. */
  startFailures = 0;
  /** The threads that have not exited yet, including those that are ending. */
  private readonly threads = new Set<PoolThread>();
  private readonly options: WorkerPoolOptions;
  private isClosed = false;

  constructor(options: WorkerPoolOptions) {
    this.options = options;
  }

  get threadCount(): number {
    return this.threads.size;
  }

  async call<I, O>(target: WorkerFunction<I, O>, input: I): Promise<O> {
    return this.chooseThread().call(target, input);
  }

  lease(): WorkerLease {
    return this.chooseThread().lease();
  }

  /** Waits for the calls in flight, and ends all threads. Later calls reject with `EngineClosed`. */
  async close(): Promise<void> {
    this.isClosed = true;
    await Promise.all([...this.threads].map((thread) => thread.end()));
  }

  private chooseThread(): PoolThread {
    if (this.isClosed) throw new EngineClosed('the worker threads of the engine have ended');
    const usable = [...this.threads].filter((thread) => thread.isUsable);
    // After a failed start, the running threads share the work, and no other is started for a while.
    const isHeldBack = ({ hasFailed, hasStarted }: PoolThread): boolean =>
      hasFailed || (this.options.startsGradually === true && !hasStarted);
    const isFull = usable.length >= this.options.sizeMax || usable.some(isHeldBack);
    const [best] = usable.sort(
      (a, b) => Number(isHeldBack(a)) - Number(isHeldBack(b)) || a.load - b.load,
    );
    if (best !== undefined && (best.load === 0 || isFull)) return best;
    const thread = new PoolThread(this.options, {
      onStartFailure: () => this.startFailures++,
      onExit: () => this.threads.delete(thread),
    });
    this.threads.add(thread);
    return this.options.startsGradually === true ? (best ?? thread) : thread;
  }
}

interface PendingCall {
  readonly settle: (reply: WorkerReply) => void;
  /** Runs the call on the main thread. It is kept only for calls made before the thread has started. */
  readonly runHere: (() => unknown) | undefined;
}

interface ThreadEvents {
  onStartFailure(): void;
  onExit(): void;
}

class PoolThread {
  hasStarted = false;
  private readonly options: WorkerPoolOptions;
  private readonly events: ThreadEvents;
  /** Undefined if the thread could not start. */
  private worker: Worker | undefined;
  private readonly pendingCalls: PendingCall[] = [];
  private readonly exited: Promise<void>;
  private resolveExited: () => void = () => undefined;
  private readonly idleTimer: NodeJS.Timeout;
  private leases = 0;
  /** The error for new calls, once the thread is ending or has died. */
  private rejection: Error | undefined;
  /** True once a failed start is so long ago that new work should try another thread. */
  private isRetired = false;
  private isTerminated = false;

  constructor(options: WorkerPoolOptions, events: ThreadEvents) {
    this.options = options;
    this.events = events;
    this.exited = new Promise((resolve) => {
      this.resolveExited = resolve;
    });
    this.idleTimer = setTimeout(() => {
      this.isRetired = this.hasFailed;
      if (this.load === 0) void this.end();
    }, options.idleMsMax ?? defaultIdleMsMax).unref();
    try {
      this.worker = this.startWorker();
    } catch {
      events.onStartFailure();
    }
  }

  get isUsable(): boolean {
    return this.rejection === undefined && !this.isRetired;
  }

  /** True if the thread could not start, so that its calls run on the main thread. */
  get hasFailed(): boolean {
    return this.worker === undefined;
  }

  get load(): number {
    return this.pendingCalls.length + this.leases;
  }

  call<I, O>(target: WorkerFunction<I, O>, input: I): Promise<O> {
    return new Promise((resolve, reject) => {
      if (this.rejection !== undefined) throw this.rejection;
      const { module, name } = target;
      this.worker?.postMessage({ module, name, input } satisfies WorkerRequest);
      this.worker?.ref();
      // The input is copied as it is for a thread, because the caller may reuse its buffers.
      const runHere = this.hasStarted
        ? undefined
        : target.run.bind(target, this.options.db, structuredClone(input));
      const settle = (reply: WorkerReply): void => {
        if (reply.kind === 'returned') resolve(reply.result as O);
        else reject(reply.error);
      };
      const isFirst = this.pendingCalls.push({ settle, runHere }) === 1;
      if (isFirst && this.worker === undefined) void this.runNextCallHere();
    });
  }

  lease(): WorkerLease {
    this.leases++;
    return {
      call: (target, input) => this.call(target, input),
      release: () => {
        this.leases--;
        this.onLoadDropped();
      },
    };
  }

  /** Ends the thread after its calls in flight. Resolves when it has exited. */
  end(): Promise<void> {
    this.rejection ??= new EngineClosed('the worker thread of the engine has ended');
    this.worker?.ref();
    this.onLoadDropped();
    return this.exited;
  }

  private startWorker(): Worker {
    const worker = new Worker(new URL('./worker-thread.js', import.meta.url), {
      workerData: this.options.db.handle,
      // Some options of the process, such as `--input-type`, would keep the thread from starting.
      execArgv: [],
      resourceLimits: { maxYoungGenerationSizeMb: youngGenerationMib },
    });
    worker.on('message', (message: WorkerMessage) => {
      if (message.kind === 'started') this.hasStarted = true;
      else this.settleOldestCall(message);
    });
    let crash: Error | undefined;
    worker.on('error', (error) => {
      crash = error;
    });
    // Node.js delivers all messages of a thread before its 'exit' event.
    worker.on('exit', (code) => {
      if (this.isTerminated) this.finish();
      else if (this.hasStarted)
        this.onDeath(crash ?? new Error(`the thread exited with code ${code}`));
      else {
        this.worker = undefined;
        this.idleTimer.refresh();
        this.events.onStartFailure();
        if (this.pendingCalls.length > 0) void this.runNextCallHere();
      }
    });
    return worker;
  }

  private async runNextCallHere(): Promise<void> {
    await nextTick();
    let reply: WorkerReply;
    try {
      reply = { kind: 'returned', result: await this.pendingCalls[0]?.runHere?.() };
    } catch (thrown) {
      reply = {
        kind: 'threw',
        error: thrown instanceof Error ? thrown : new Error(String(thrown)),
      };
    }
    this.settleOldestCall(reply);
    if (this.pendingCalls.length > 0) void this.runNextCallHere();
  }

  private settleOldestCall(reply: WorkerReply): void {
    this.pendingCalls.shift()?.settle(reply);
    this.onLoadDropped();
  }

  private onDeath(cause: Error): void {
    this.finish();
    const error = this.options.onDeath(cause);
    this.rejection = error;
    for (const { settle } of this.pendingCalls.splice(0)) settle({ kind: 'threw', error });
  }

  private onLoadDropped(): void {
    if (this.pendingCalls.length > 0 || this.isTerminated) return;
    if (this.rejection !== undefined) {
      this.isTerminated = true;
      if (this.worker === undefined) this.finish();
      else void this.worker.terminate();
    } else if (this.worker !== undefined) {
      // A thread without calls must not keep the process alive.
      this.worker.unref();
      this.idleTimer.refresh();
    } else if (this.isRetired && this.leases === 0) void this.end();
  }

  private finish(): void {
    clearTimeout(this.idleTimer);
    this.events.onExit();
    this.resolveExited();
  }
}
