/** Mutants of gRPC request and reply handling on the client port. */
import { tests, type Mutant } from './mutant.js';

const batchReplyTests = tests('api/batch-answers');

export const wireMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'requests-outside-the-memory-limit',
    breaks: 'A burst of large gRPC requests is not counted against the memory of the node (D261)',
    file: 'src/api/grpc/unary-call.ts',
    find: 'reserve(request.length)',
    replace: 'reserve(0)',
    checks: [tests('api/grpc/call-memory')],
  },
  {
    name: 'entry-cache-per-group',
    breaks: 'The cached log entries grow with the number of groups (D260)',
    file: 'src/group/log-memory.ts',
    find: 'entryCache.evictDownTo(cached.bytesMax);',
    replace: '',
    checks: [tests('group/log-memory')],
  },
  {
    name: 'deletes-of-batches-refused-when-full',
    breaks: 'A nearly full disk refuses deletes in a batch (R46)',
    file: 'src/router/router.ts',
    find: 'writes.some(({ operation }) => growsData(operation))',
    replace: 'writes.length > 0',
    checks: [batchReplyTests],
  },
  {
    name: 'call-reaches-the-wrong-node',
    breaks: 'After a stale name, a call for one node is served by another (D795)',
    file: 'src/wire/identity-check.ts',
    find: 'isSameCluster && found.nodeId === expected.nodeId',
    replace: 'isSameCluster',
    checks: [tests('wire/identity-check')],
  },
];
