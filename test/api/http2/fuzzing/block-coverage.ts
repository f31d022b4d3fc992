/** Collects V8 block coverage. Only code loaded after `watchBlocks` is counted. */
import { Session } from 'node:inspector/promises';

/**
 * A code block and its bucketed hit count for one input: 0, 1, 2 to 3, 4 to 7, and so on up to 32
 * or more.
 */
export type Feature = `${string}*${number}`;

/**
 * Returns a function that collects the coverage features since its previous call, for files whose
 * URL contains `folder`.
 */
export async function watchBlocks(folder: string): Promise<() => Promise<Feature[]>> {
  const session = new Session();
  session.connect();
  await session.post('Profiler.enable');
  await session.post('Profiler.startPreciseCoverage', { callCount: true, detailed: true });
  return async () => {
    const { result } = await session.post('Profiler.takePreciseCoverage');
    const features: Feature[] = [];
    for (const { scriptId, functions } of result.filter(({ url }) => url.includes(folder)))
      for (const { ranges } of functions)
        for (const { startOffset, endOffset, count } of ranges)
          features.push(
            `${scriptId}:${startOffset}-${endOffset}*${Math.min(6, 32 - Math.clz32(count))}`,
          );
    return features;
  };
}

/** Reduces a feature's hit count to whether the block ran. */
export function withoutCount(feature: Feature): string {
  return feature.replace(/\*[1-9]$/, '');
}
