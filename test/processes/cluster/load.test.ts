import { expect } from 'chai';
import { enumerateKeys } from '../../../scripts/bench/load/key-space.js';
import { runPipelineLoad } from '../../../scripts/bench/load/pipeline-load.js';
import { runPuts } from '../../../scripts/bench/stores/quorate-cluster.js';
import { withCluster } from '../support/fixture.js';

/** The load is a fixed number of operations with the longest deadline, so that a slow machine runs the same test. */
const operations = 5000;

describe('a cluster under load', function () {
  this.timeout(400_000);

  // Under this load, Node's HTTP/2 crashes the process if it runs over in-memory streams (see
  // socket-pair.ts in src/api).
  it('answers every request, and no node crashes', () =>
    withCluster({}, async ({ cluster }) => {
      const addresses = cluster.endpoints;
      for (const operation of ['put', 'get'] as const) {
        const nextKey = enumerateKeys(operations);
        const batched = await runPipelineLoad({ addresses, operation, nextKey });
        expect(batched, `${operation}s in batches`).to.include({ operations, failures: 0 });
      }
      const single = await runPuts(addresses, 4, enumerateKeys(operations));
      expect(single, 'single puts on 64 connections').to.include({ operations, failures: 0 });
      cluster.assertRunning();
    }));
});
