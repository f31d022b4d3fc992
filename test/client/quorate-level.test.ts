/**
 * Runs abstract-level's test suite against a real one-node cluster, with a separate key space per
 * store.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { LocalCluster } from '../../src/testing/local-cluster.js';
import { QuorateClient, QuorateLevel, type QuorateLevelOptions } from '../../src/client/index.js';
import { tapeTest } from './support/tape-case.js';
import { warmHosts } from '../processes/support/node-hosts.js';

type Options = Omit<QuorateLevelOptions<string, string>, 'space'>;

interface SuiteOptions {
  readonly test: typeof tapeTest;
  readonly factory: (options?: Options) => QuorateLevel;
}

/** Loads the suite, which has no type declarations. */
function loadSuite(): (options: SuiteOptions) => void {
  const loaded: unknown = createRequire(import.meta.url)('abstract-level/test');
  if (typeof loaded !== 'function') throw new TypeError('abstract-level/test is no function');
  return loaded as (options: SuiteOptions) => void;
}

describe('the abstract-level contract suite on one node', () => {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-level-'));
  let cluster: LocalCluster | undefined;
  // While declaring tests, the suite creates a store only to read its manifest. It sends no
  // request.
  let client = new QuorateClient({ endpoints: ['127.0.0.1:1'] });
  let spaces = 0;

  before(async () => {
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 1,
      directory,
      basePort: 0,
      flags: {},
    });
    client = new QuorateClient({ endpoints: cluster.endpoints });
  });

  after(async () => {
    client.close();
    await cluster?.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  loadSuite()({
    test: tapeTest,
    factory: (options) => new QuorateLevel(client, { ...options, space: `suite-${++spaces}` }),
  });
});
