/** Loads the code of a node on demand, because a supervisor needs neither RocksDB nor the services. */
import { existsSync } from 'node:fs';
import { readEnvironmentVariable } from '../config/config.js';
import type { QuorateNode } from './node.js';

/** `scripts/bundle-node.ts` writes this file. It loads and runs faster than the separate modules. */
const bundle = new URL('./node.bundle.js', import.meta.url);

/**
 * Uses the separate modules if there is no bundle or if QUORATE_UNBUNDLED is set. Profiles then name
 * the source files, and a preloaded module can patch a class.
 */
export async function loadNodeClass(): Promise<typeof QuorateNode> {
  const isBundled =
    existsSync(bundle) && readEnvironmentVariable(process.env, 'QUORATE_UNBUNDLED') === undefined;
  const loaded = (await import(isBundled ? bundle.href : './node.js')) as {
    readonly QuorateNode: typeof QuorateNode;
  };
  return loaded.QuorateNode;
}
