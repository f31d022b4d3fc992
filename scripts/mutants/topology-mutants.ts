/** Mutants of the code that delivers topology changes to nodes and clients. */
import { tests, type Mutant } from './mutant.js';

const topologyChangeTests = tests('api/topology/topology-changes');

export const topologyMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'changes-by-version-alone',
    breaks: 'A watcher gets deltas based on a different topology with the same version (D07)',
    file: 'src/api/topology-history.ts',
    find: 'this.deltas[at]?.fromDigest === digest',
    replace: 'at >= 0 && digest !== 0',
    checks: [topologyChangeTests],
  },
  {
    name: 'changes-to-an-old-watcher',
    breaks: 'A watcher from an older release gets deltas, which it cannot decode',
    file: 'src/api/topology-service.ts',
    find: 'withChanges ? this.history.findDeltasSince(version, digest) : undefined',
    replace: 'this.history.findDeltasSince(version, digest)',
    checks: [topologyChangeTests],
  },
  {
    name: 'moved-node-keeps-its-address',
    breaks: 'A client looks for unchanged shards at the old address of a node',
    file: 'src/client/routing/routes.ts',
    find: 'if (moved.size === 0) return;',
    replace: 'if (moved.size >= 0) return;',
    checks: [tests('api/topology/topology-changes.property')],
  },
];
