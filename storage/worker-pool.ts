/**
 * Worker threads that share the main thread's RocksDB handle. A thread starts when a call finds no
 * idle one, and ends after a period without calls, so an idle node has none.
 *
 * Invariant: the database outlives every thread, because the handle is a raw pointer. Only the main
 * thread closes the database, and only after `close` has resolved.
 */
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

export interface WorkerPoolOptions {
  /** The handle of the open database. */
  readonly handle: bigint;
  /** The maximum number of threads. Further calls queue on the least busy one. */
  readonly sizeMax: number;
  /** A thread ends after this long without a call or lease. */
  readonly idleMsMax?: number;
  /** Called when a thread ends unasked. Its calls reject with the returned error. */
  readonly onDeath: (cause: Error) => Error;
}

/** Keeps one thread alive for a series of calls that share state in it, such as an iterator. */
export interface WorkerLease {
  call<I, O>(target: WorkerFunction<I, O>, input: I): Promise<O>;
  /** Ends the lease. It must be called exactly once. */
  release(): void;
}

const defaultIdleMsMax = 10_000;
/** Jobs create many short-lived buffers, which only a garbage collection frees. A small young generation keeps them few. */
const youngGenerationMib = 8;

export class WorkerPool {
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

  /** True if a thread has answered a call and is not ending, so that a call need not wait for a start. */
  get isWarm(): boolean {
    return [...this.threads].some((thread) => thread.isUsable && thread.hasAnswered);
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
    const [leastBusy] = usable.sort((a, b) => a.load - b.load);
    if (leastBusy !== undefined && (leastBusy.load === 0 || usable.length >= this.options.sizeMax))
      return leastBusy;
    const thread = new PoolThread(this.options, () => this.threads.delete(thread));
    this.threads.add(thread);
    return thread;
  }
}

class PoolThread {
  hasAnswered = false;
  private readonly worker: Worker;
  private readonly pendingCalls: ((reply: WorkerReply) => void)[] = [];
  private readonly exited: Promise<void>;
  private readonly idleTimer: NodeJS.Timeout;
  private leases = 0;
  /** The error for new calls, once the thread is ending or has died. */
  private rejection: Error | undefined;
  private isTerminated = false;

  constructor(
    { handle, idleMsMax = defaultIdleMsMax, onDeath }: WorkerPoolOptions,
    onExit: () => void,
  ) {
    this.worker = new Worker(new URL('./worker-thread.js', import.meta.url), {
      workerData: handle,
      // Some options of the process, such as `--input-type`, would keep the thread from starting.
      execArgv: [],
      resourceLimits: { maxYoungGenerationSizeMb: youngGenerationMib },
    });
    this.idleTimer = setTimeout(() => {
      if (this.load === 0) void this.end();
    }, idleMsMax).unref();
    this.worker.on('message', (reply: WorkerReply) => {
      this.hasAnswered = true;
      this.pendingCalls.shift()?.(reply);
      this.onLoadDropped();
    });
    let crash: Error | undefined;
    this.worker.on('error', (error) => {
      crash = error;
    });
    this.exited = new Promise((resolve) => {
      this.worker.on('exit', (code) => {
        clearTimeout(this.idleTimer);
        onExit();
        if (!this.isTerminated) {
          const error = onDeath(crash ?? new Error(`the thread exited with code ${code}`));
          this.rejection = error;
          for (const settle of this.pendingCalls.splice(0)) settle({ kind: 'threw', error });
        }
        resolve();
      });
    });
  }

  get isUsable(): boolean {
    return this.rejection === undefined;
  }

  get load(): number {
    return this.pendingCalls.length + this.leases;
  }

  call<I, O>({ module, name }: WorkerFunction<I, O>, input: I): Promise<O> {
    return new Promise((resolve, reject) => {
      if (this.rejection !== undefined) throw this.rejection;
      this.worker.postMessage({ module, name, input } satisfies WorkerRequest);
      this.worker.ref();
      this.pendingCalls.push((reply) => {
        if (reply.kind === 'returned') resolve(reply.result as O);
        else reject(reply.error);
      });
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
    this.worker.ref();
    this.onLoadDropped();
    return this.exited;
  }

  private onLoadDropped(): void {
    if (this.pendingCalls.length > 0 || this.isTerminated) return;
    if (this.isUsable) {
      // A thread without calls must not keep the process alive.
      this.worker.unref();
      this.idleTimer.refresh();
      return;
    }
    this.isTerminated = true;
    void this.worker.terminate();
  }
}
