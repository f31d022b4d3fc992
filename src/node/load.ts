/** Loads the code of a node on demand, because a supervisor needs neither RocksDB nor the services. */
import { existsSync } from 'node:fs';
import type { QuorateNode } from './node.js';

/** `scripts/bundle-node.ts` writes this file. It loads and runs faster than the separate modules. */
const bundle = new URL('./node.bundle.js', import.meta.url);

/**
 * Uses the separate modules if there is no bundle or if QUORATE_UNBUNDLED is 1. Without the bundle,
 * profiles name the source files, and a preloaded module can patch a class.
 */
export async function loadNodeClass(): Promise<typeof QuorateNode> {
  const isBundled = existsSync(bundle) && process.env['QUORATE_UNBUNDLED'] !== '1';
  const loaded = (await import(isBundled ? bundle.href : './node.js')) as {
    readonly QuorateNode: typeof QuorateNode;
  };
  return loaded.QuorateNode;
}
