/** Reads whole ranges of an engine, whose pages may end early. */
import { MiB } from '../../src/runtime/bytes.js';
import {
  getNextKey,
  type Engine,
  type EngineSnapshot,
  type KeyRange,
  type Pair,
} from '../../storage/index.js';

export async function readAllPairs(engine: Engine, range: KeyRange): Promise<readonly Pair[]> {
  const iterator = engine.iterate({ ...range, pageBytesMax: 16 * MiB });
  const pages: (readonly Pair[])[] = [];
  try {
    for (let page = await iterator.next(); page.length > 0; page = await iterator.next())
      pages.push(page);
    return pages.flat();
  } finally {
    await iterator.close();
  }
}

export function readSnapshotPairs(view: EngineSnapshot, { start, end }: KeyRange): readonly Pair[] {
  const pages: (readonly Pair[])[] = [];
  for (let from = start; ;) {
    const page = view.page({ start: from, end, lengthMax: Infinity });
    const last = page.at(-1);
    if (last === undefined) return pages.flat();
    pages.push(page);
    from = getNextKey(last.key);
  }
}
