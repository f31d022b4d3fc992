/** Mutants of gRPC request and reply handling on the client port. */
import { tests, type Mutant } from './mutant.js';

const replyFlowTests = tests('api/endpoints/reply-flow');
const batchReplyTests = tests('api/batch-answers');
const authorizationTests = tests('api/rights');

export const wireMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'replies-without-flow-control',
    breaks: 'A node buffers unlimited replies for a client that does not read them',
    file: 'src/api/endpoints/reply-flow.ts',
    find: 'return this.unreadBytes + this.runningLargeCalls * replyBytes < bytesMax;',
    replace: 'return this.unreadBytes + this.runningLargeCalls * replyBytes >= 0;',
    checks: [replyFlowTests],
  },
  {
    name: 'requests-outside-the-memory-limit',
    breaks: 'A burst of large gRPC requests is not counted against the memory of the node (D261)',
    file: 'src/api/endpoints/unary-call.ts',
    find: 'reserve(request.length)',
    replace: 'reserve(0)',
    checks: [tests('api/endpoints/call-memory')],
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
    name: 'interleaved-requests-refused',
    breaks: 'A client that sends many large requests at once is refused',
    file: 'src/api/endpoints/fragment-budget.ts',
    find: 'length < fragmentOverheadBytes ? length + fragmentOverheadBytes : 0',
    replace: 'length + fragmentOverheadBytes',
    checks: [tests('api/endpoints/endpoints-alike')],
  },
  {
    name: 'header-table-over-its-limit',
    breaks: 'The HPACK table keeps fields that the client has evicted',
    file: 'src/api/http2/hpack-table.ts',
    find: 'this.evict(bytes);',
    replace: 'this.evict(0);',
    checks: [tests('api/http2/hpack')],
  },
  {
    name: 'slow-reader-cut',
    breaks: 'A slow client loses its connection',
    file: 'src/api/endpoints/reply-flow.ts',
    find: 'if (connection.flushedBytes() > before) this.startReadTimeout();',
    replace: 'if (connection.flushedBytes() < before) this.startReadTimeout();',
    checks: [replyFlowTests],
  },
  {
    name: 'node-cut-as-a-slow-client',
    breaks: 'One slow client breaks the calls that other clients send through the same node',
    file: 'src/api/endpoints/unary-call.ts',
    find: 'if (this.forwarded) this.replyFlow.isFromNode = true;',
    replace: '',
    checks: [replyFlowTests],
  },
  {
    name: 'forwarded-by-a-user',
    breaks: 'A user is treated as a node because its request has the forwarding header',
    file: 'src/api/endpoints/unary-call.ts',
    find: 'this.forwarded = head.forwarded && head.access === undefined;',
    replace: 'this.forwarded = head.forwarded;',
    checks: [authorizationTests],
  },
  {
    name: 'batch-in-order-of-completion',
    breaks: 'Batch results come in order of completion (R51)',
    file: 'src/api/batch-service.ts',
    find: 'this.results[index] = result;',
    replace: 'this.results.push(result);',
    checks: [batchReplyTests],
  },
  {
    name: 'deletes-of-batches-refused-when-full',
    breaks: 'A nearly full disk refuses deletes in a batch (R46)',
    file: 'src/router/dispatch.ts',
    find: 'writes.some(({ operation }) => growsData(operation))',
    replace: 'writes.length > 0',
    checks: [batchReplyTests],
  },
];
