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
  {
    name: 'silent-name-takes-a-thread',
    breaks: 'A name without an answer occupies a thread of the system resolver (D784)',
    file: 'src/runtime/network/resolver.ts',
    find: "if (result.kind === 'failed') {",
    replace: "if (result.kind === 'failed') { if (isPrompt) return askInThread(name);",
    checks: [tests('runtime/lookup')],
  },
  {
    name: 'failure-counts-as-denial',
    breaks: 'A failing name server sends a client to the cluster of the next search domain (D881)',
    file: 'src/runtime/network/name-servers.ts',
    find: "code === 'ENODATA'",
    replace: "code === 'ENODATA' || code === 'ESERVFAIL'",
    checks: [tests('runtime/lookup')],
  },
  {
    name: 'late-answer-dropped',
    breaks: 'An answer that is too late for one connection does not serve the next (D785)',
    file: 'src/runtime/network/lookup.ts',
    find: 'state.lastAnswer ?? pending.answer',
    replace: 'pending.answer',
    checks: [tests('runtime/lookup')],
  },
  {
    name: 'remembered-address-wins',
    breaks: 'A connection uses the previous address although the name server is prompt (D786)',
    file: 'src/runtime/network/lookup.ts',
    find: 'pending.slow.then(',
    replace: 'Promise.resolve().then(',
    checks: [tests('runtime/lookup')],
  },
];
