/** Lets a test measure how much of a collection a command reads. */
import type { Engine } from '../../../storage/index.js';

/** Returns a function that tells how many pairs the engine's snapshots have read in pages since its last call. */
export function countPagePairs(engine: Engine): () => number {
  let count = 0;
  const openSnapshot = engine.openSnapshot.bind(engine);
  engine.openSnapshot = (...args) => {
    const view = openSnapshot(...args);
    const readPage = view.page.bind(view);
    view.page = (range) => {
      const pairs = readPage(range);
      count += pairs.length;
      return pairs;
    };
    return view;
  };
  return () => {
    const taken = count;
    count = 0;
    return taken;
  };
}
