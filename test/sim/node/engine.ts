/**
 * Wraps the state engine for one simulated process: writes and some reads take virtual time, and calls never
 * settle after the process has died.
 */
import {
  fullPageBytesMin,
  readPageInSteps,
  type DamageHandler,
  type Engine,
  type EngineBatch,
  type EngineIterator,
  type EngineTask,
  type EngineScan,
  type EngineSnapshot,
  type IterateOptions,
  type TaskOptions,
  type KeyRange,
  type LookupResults,
  type MemoryEngine,
  type SnapshotOptions,
} from '../../../storage/index.js';
import { SimRandom } from '../random.js';
import type { Life } from './process-lifetime.js';

/**
 * Returns the size from which the engines of a run may end a read early. It is so low in four of five
 * runs that pages and lookups of a few small records are cut short.
 */
export function drawShortReadBytes(seed: number): number {
  return new SimRandom(seed ^ 0x9a6e5).pick([1, 100, 300, 2000, fullPageBytesMin]) ?? 0;
}

export class LivedEngine implements Engine {
  private readonly inner: MemoryEngine;
  private readonly life: Life;
  private readonly delayMs: () => number;
  private readCount = 0;

  constructor(inner: MemoryEngine, life: Life, delayMs: () => number) {
    this.inner = inner;
    this.life = life;
    this.delayMs = delayMs;
  }

  setDamageHandler(handler: DamageHandler): void {
    this.inner.setDamageHandler(handler);
  }

  async getMany(keys: readonly Uint8Array[]): Promise<readonly (Uint8Array | undefined)[]> {
    if (this.life.isOver) return never();
    return this.inner.getMany(keys);
  }

  getManyWithinBytes(
    keys: readonly Uint8Array[],
    bytesMax: number,
  ): LookupResults | Promise<LookupResults> {
    const read = (): LookupResults | Promise<LookupResults> =>
      this.life.isOver ? never() : this.inner.getManyWithinBytes(keys, bytesMax);
    return !this.life.isOver && this.isDiskSlow() ? this.pause().then(read) : read();
  }

  prefetchPage(): Promise<void> | undefined {
    if (this.life.isOver) return never();
    return this.isDiskSlow() ? this.pause() : undefined;
  }

  iterate(options: IterateOptions): EngineIterator {
    const { life } = this;
    if (life.isOver) return { next: never, close: () => Promise.resolve() };
    const iterator = this.inner.iterate(options);
    return {
      next: () => (life.isOver ? never() : iterator.next()),
      close: () => iterator.close(),
    };
  }

  openSnapshot(range: KeyRange, options?: SnapshotOptions): EngineSnapshot {
    const { life } = this;
    // A synchronous call must return something. The process is dead, so the result has no effect.
    if (life.isOver)
      return { fullPageBytesMin: 0, get: () => undefined, page: () => [], close: () => undefined };
    const view = this.inner.openSnapshot(range, options);
    return {
      fullPageBytesMin: view.fullPageBytesMin,
      get: (key) => (life.isOver ? undefined : view.get(key)),
      page: (page) => (life.isOver ? [] : view.page(page)),
      pageInSteps: (page) => {
        if (life.isOver) return never();
        if (!this.isDiskSlow()) return readPageInSteps(view, page);
        return this.pause().then(() => (life.isOver ? never() : view.page(page)));
      },
      narrow: (rest) => {
        view.narrow?.(rest);
      },
      close: () => {
        view.close();
      },
    };
  }

  /** Like a worker thread, the simulator opens the scan some time after the call. */
  async openScan(range: KeyRange): Promise<EngineScan> {
    const scan = await this.runWithPauses(() => this.inner.openScan(range));
    return {
      run: (task, input) => this.runWithPauses(() => scan.run(task, input)),
      close: () => scan.close(),
    };
  }

  runTask<I, O>(task: EngineTask<I, O>, input: I, options: TaskOptions): Promise<O> {
    return this.runWithPauses(() => this.inner.runTask(task, input, options));
  }

  batch(): EngineBatch {
    return this.inner.batch();
  }

  async write(batch: EngineBatch, options: { readonly sync: boolean }): Promise<void> {
    if (this.life.isOver) return never();
    await this.inner.write(batch, options);
    await this.pause();
  }

  clear(range: KeyRange): Promise<void> {
    return this.runWithPauses(() => this.inner.clear(range));
  }

  reclaimSpace(): Promise<void> {
    return Promise.resolve();
  }

  backlog(): number {
    return this.inner.backlog();
  }

  statistics(): Readonly<Record<string, number>> {
    return this.inner.statistics();
  }

  close(): Promise<void> {
    return Promise.resolve();
  }

  /** Lets virtual time pass before and after `work`, so that the process can die on either side. */
  private async runWithPauses<T>(work: () => Promise<T>): Promise<T> {
    if (this.life.isOver) return never();
    await this.pause();
    if (this.life.isOver) return never();
    const result = await work();
    await this.pause();
    return result;
  }

  /** Lets every fourth read wait, so that both paths run without making the node much slower. */
  private isDiskSlow(): boolean {
    return ++this.readCount % 4 === 0;
  }

  private pause(): Promise<void> {
    const ms = this.delayMs();
    if (ms === 0) return Promise.resolve();
    return new Promise((resolve) => {
      this.life.after(ms, resolve);
    });
  }
}

/** Returns a promise that never settles, for calls from a dead process. */
function never(): Promise<never> {
  return new Promise<never>(() => undefined);
}
