/** An in-memory engine with hooks that let a test act in the middle of a read. */
import {
  MemoryEngine,
  type EngineIterator,
  type IterateOptions,
  type LookupResults,
  type Pair,
} from '../../../storage/index.js';

export class HookedEngine extends MemoryEngine {
  /** Called after a read has started and before it returns. */
  onGet: (() => Promise<void>) | undefined;
  onPage: (() => Promise<void>) | undefined;
  gets = 0;
  iterators = 0;
  opened = 0;

  override getMany(keys: readonly Uint8Array[]): Promise<readonly (Uint8Array | undefined)[]> {
    return this.finishGet(super.getMany(keys));
  }

  override getManyWithinBytes(
    keys: readonly Uint8Array[],
    bytesMax: number,
  ): Promise<LookupResults> {
    return this.finishGet(super.getManyWithinBytes(keys, bytesMax));
  }

  private async finishGet<T>(reading: T | Promise<T>): Promise<T> {
    this.gets++;
    const values = await reading;
    const hook = this.onGet;
    this.onGet = undefined;
    await hook?.();
    return values;
  }

  override iterate(options: IterateOptions): EngineIterator {
    const view = super.iterate(options);
    this.iterators++;
    this.opened++;
    return {
      next: async (): Promise<readonly Pair[]> => {
        const page = await view.next();
        const hook = this.onPage;
        this.onPage = undefined;
        await hook?.();
        return page;
      },
      close: async (): Promise<void> => {
        this.opened--;
        await view.close();
      },
    };
  }
}
