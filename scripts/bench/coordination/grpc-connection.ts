/** A minimal gRPC client without routing or retries, so that Quorate and etcd get the same load. */
import { connect, type ClientHttp2Session, type ClientHttp2Stream } from 'node:http2';
import type { RpcMethod } from '../../../proto/rpc-method.js';
import { frameMessage } from '../load/unary-load.js';

const messagePrefixBytes = 5;
/** Node's default limit of 10 MB is too small for a thousand open streams. */
const sessionMemoryMb = 256;

/** Calls `onMessage` with each gRPC message that arrives on the stream, without its prefix. */
export function readMessages(stream: ClientHttp2Stream, onMessage: (bytes: Buffer) => void): void {
  let chunks: Buffer[] = [];
  let missingBytes = 0;
  stream.on('data', (chunk: Buffer) => {
    chunks.push(chunk);
    missingBytes -= chunk.length;
    if (missingBytes > 0) return;
    let rest = chunks.length === 1 ? chunk : Buffer.concat(chunks);
    while (rest.length >= messagePrefixBytes) {
      const end = messagePrefixBytes + rest.readUInt32BE(1);
      missingBytes = end - rest.length;
      if (missingBytes > 0) break;
      onMessage(rest.subarray(messagePrefixBytes, end));
      rest = rest.subarray(end);
    }
    chunks = rest.length === 0 ? [] : [rest];
  });
}

export class GrpcConnection {
  private readonly session: ClientHttp2Session;
  private isClosed = false;
  private readonly headers: Readonly<Record<string, string>>;

  /** `headers` are sent with every call. */
  constructor(address: string, headers: GrpcConnection['headers'] = {}) {
    this.headers = headers;
    this.session = connect(`http://${address}`, { maxSessionMemory: sessionMemoryMb });
    // Each open call fails with the session's error, and reports it.
    this.session.on('error', () => undefined);
  }

  /** Resolves with the last reply when the call has ended, and rejects unless its status is OK. */
  call<Q extends object, R extends object>(method: RpcMethod<Q, R>, request: Q): Promise<R> {
    return new Promise((resolve, reject) => {
      let last: R | undefined;
      this.open(method, request, {
        onReply: (reply) => (last = reply),
        onEnd: (error) => (error === undefined && last ? resolve(last) : reject(error)),
      });
    });
  }

  /** Starts a call, with several requests if it is a stream. `onEnd` is not called if this connection was closed first. */
  open<Q extends object, R extends object>(
    method: RpcMethod<Q, R>,
    request: Q | Q[],
    handlers: { onReply(reply: R): void; onEnd(error: Error | undefined): void },
  ): ClientHttp2Stream {
    const stream = this.session.request({
      ':method': 'POST',
      ':path': method.path,
      'content-type': 'application/grpc',
      te: 'trailers',
      ...this.headers,
    });
    let failure: string | undefined = 'the call ended without a status';
    for (const event of ['response', 'trailers'])
      stream.on(event, (headers: Record<string, string | undefined>) => {
        const { 'grpc-status': status, 'grpc-message': message } = headers;
        if (status !== undefined) failure = status === '0' ? undefined : `${status} ${message}`;
      });
    readMessages(stream, (bytes) => handlers.onReply(method.reply.decode(bytes)));
    stream.on('error', (error) => (failure = String(error)));
    stream.on('close', () => {
      if (this.isClosed) return;
      handlers.onEnd(failure === undefined ? undefined : new Error(`${method.path}: ${failure}`));
    });
    const frame = (message: Q): Buffer => frameMessage(method.request.encode(message));
    return stream.end(Array.isArray(request) ? Buffer.concat(request.map(frame)) : frame(request));
  }

  close(): void {
    this.isClosed = true;
    this.session.destroy();
  }
}

/** Runs `use` with new connections to one node, and closes them afterwards. */
export async function withConnections<Result>(
  address: string,
  use: (connectAgain: () => GrpcConnection) => Promise<Result>,
): Promise<Result> {
  const connections: GrpcConnection[] = [];
  try {
    return await use(() => {
      const connection = new GrpcConnection(address);
      connections.push(connection);
      return connection;
    });
  } finally {
    for (const connection of connections) connection.close();
  }
}
