/** Lets a bare HTTP/2 server pass the check that precedes a call for one node. */
import type { IncomingHttpHeaders, ServerHttp2Stream } from 'node:http2';
import type { StatusReply } from '../../proto/messages.js';
import { supportedClusterLevel } from '../../src/config/level.js';
import { frameMessage } from '../../src/wire/grpc-frame.js';
import { rpc } from '../../src/wire/rpc.js';

type StreamHandler = (stream: ServerHttp2Stream, headers: IncomingHttpHeaders) => void;

/** Returns a handler that answers `Status` as the node `nodeId`, and leaves all other calls to `serve`. */
export function identifyAs(nodeId: number, serve: StreamHandler): StreamHandler {
  return (stream, headers) => {
    if (headers[':path'] !== rpc.status.path) return serve(stream, headers);
    stream.resume().respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true });
    stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }));
    const status = { nodeId, level: supportedClusterLevel } as StatusReply;
    stream.end(frameMessage(rpc.status.reply.encode(status)));
  };
}
