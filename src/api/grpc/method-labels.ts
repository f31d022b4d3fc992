/** Names RPCs in the metrics. */
import { serviceDefinition } from '../../../proto/definitions.js';
import { transactionPaths } from '../../router/forwarding/peer-forwarder.js';

/**
 * Maps RPC paths to metric labels. Only known methods get a label, so that clients cannot create
 * arbitrary label values.
 */
const methodLabelsByPath: ReadonlyMap<string, string> = new Map([
  ...[serviceDefinition('KV'), serviceDefinition('Admin'), serviceDefinition('Backup')]
    .flatMap((service) => Object.values(service))
    .map(({ path }) => [path, path.slice(path.lastIndexOf('/') + 1)] as const),
  ...Object.values(transactionPaths).map(
    (path) => [path, `Txn${path.slice(path.lastIndexOf('/') + 1)}`] as const,
  ),
]);

export function toMethodLabel(path: string): string {
  return methodLabelsByPath.get(path) ?? 'other';
}
