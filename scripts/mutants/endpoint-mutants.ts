/** Mutants of the gRPC endpoint that let one client disrupt other clients. */
import { tests, type Mutant } from './mutant.js';

export const endpointMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'cancelled-from-the-client-end',
    breaks: 'Clients that cancel their calls break the streams of all others (D74)',
    file: 'src/api/grpc/lean/relay/loopback-session.ts',
    find: 'serverEnd.close(constants.NGHTTP2_CANCEL);',
    replace: 'stream.close(constants.NGHTTP2_CANCEL);',
    checks: [tests('api/grpc/server-streams')],
  },
  {
    name: 'lost-forward-called-not-applied',
    breaks: 'A forwarded write counts as not applied when its peer connection is lost (D79)',
    file: 'src/router/peer-forwarder.ts',
    find: 'connectionLostError(call.request.address, connectionClosed)',
    replace: 'unreachableError(call.request.address, connectionClosed)',
    checks: [tests('router/peer-forwarding')],
  },
  {
    name: 'request-outlives-its-peer-connection',
    breaks: 'A blocked command takes an element after its peer connection was lost (D66)',
    file: 'src/api/grpc/peer-endpoint.ts',
    find: 'this.isAnswered || this.server.isClosed',
    replace: 'this.isAnswered',
    checks: [tests('router/peer-forwarding')],
  },
  {
    name: 'congested-peer-repeats-write',
    breaks: 'A forwarded write with a large reply runs twice on a congested connection (D425)',
    file: 'src/api/grpc/peer-endpoint.ts',
    find: 'this.isReadOnly &&',
    replace: '',
    checks: [tests('router/peer-forwarding')],
  },
  {
    name: 'unfinished-requests-without-limit',
    breaks: 'Unfinished requests take memory without bound (D75)',
    file: 'src/api/grpc/request-budget.ts',
    find: 'if (bytes <= uncountedBytesMax) return;',
    replace: 'if (bytes <= this.bytesMax) return;',
    checks: [tests('api/grpc/request-budget')],
  },
];
