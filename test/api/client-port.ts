/**
 * Test support: a client port (in either configuration) that serves test-defined methods, and a client that
 * sends arbitrary headers.
 */
import {
  connect,
  type ClientHttp2Session,
  type ClientHttp2Stream,
  type IncomingHttpHeaders,
} from 'node:http2';
import type { AccessControl } from '../../src/auth/access.js';
import { supportedClusterLevel } from '../../src/config/level.js';
import { GrpcPort } from '../../src/api/grpc/grpc-port.js';
import { createMethodTable, type AdminMethods } from '../../src/api/grpc/method-table.js';
import type { AdmissionQueue } from '../../src/router/admission/admission-queue.js';
import type { CallMemory } from '../../src/router/memory/call-memory.js';
import { Deadlines } from '../../src/router/calls/deadlines.js';
import type { StreamMethods } from '../../src/api/grpc/stream-methods.js';
import type { RequestBudget } from '../../src/api/grpc/request-budget.js';
import { defaultLimits, type ApiLimits } from '../../src/config/limits.js';
import type { UnaryMethods } from '../../src/router/calls/unary.js';
import { systemClock, type Clock } from '../../src/runtime/clock.js';

export const endpointKinds = ['grpc-js', 'lean'] as const;

export interface TestPort {
  readonly port: number;
  readonly budget: RequestBudget;
  /** The status of each finished RPC, as reported to the metrics. */
  readonly counted: readonly string[];
  abandonCalls(message: string): void;
  close(): Promise<void>;
}

export async function openPort(options: {
  readonly kind: (typeof endpointKinds)[number];
  readonly unaryMethods: UnaryMethods;
  readonly streamMethods?: Partial<StreamMethods>;
  readonly port?: number;
  readonly limits?: Partial<ApiLimits>;
  readonly clock?: Clock;
  readonly admission?: AdmissionQueue;
  readonly memory?: CallMemory;
  /** Cluster name that callers must use. */
  readonly cluster?: () => string;
  readonly accessControl?: AccessControl;
  readonly adminMethods?: AdminMethods;
}): Promise<TestPort> {
  const { kind, unaryMethods, memory, admission, clock = systemClock } = options;
  const limits = { ...defaultLimits, ...options.limits };
  const deadlines = new Deadlines(clock);
  const access = options.accessControl && { accessControl: options.accessControl };
  const methods = createMethodTable({
    limits,
    unaryMethods,
    streamMethods: {
      scan: () => Promise.resolve(),
      range: () => Promise.resolve(),
      pipeline: () => Promise.resolve(),
      watch: () => Promise.resolve(),
      watchKeys: () => ({ resume: () => undefined, cancel: () => undefined }),
      ...options.streamMethods,
    },
    adminMethods: {
      Status: () => Promise.resolve({ nodeId: 5, level: supportedClusterLevel }),
      ...options.adminMethods,
    },
    ...access,
  });
  const counted: string[] = [];
  const listener = await GrpcPort.open({
    server: kind,
    host: '127.0.0.1',
    port: options.port ?? 0,
    terms: {
      limits,
      clock,
      deadlines,
      memory,
      admission,
      cluster: options.cluster ?? (() => ''),
      ...access,
    },
    methods,
    onCall: () => (code) => counted.push(code),
  });
  return {
    port: listener.port,
    budget: listener.requestBudget,
    counted,
    abandonCalls: (message) => listener.abandonCalls(message),
    async close() {
      // The tests close their own connections.
      await listener.close(100);
      deadlines.close();
    },
  };
}

export function framed(message: Uint8Array, flag = 0): Buffer {
  const prefix = Buffer.alloc(5);
  prefix[0] = flag;
  prefix.writeUInt32BE(message.byteLength, 1);
  return Buffer.concat([prefix, message]);
}

/**
 * An RPC with arbitrary headers and body. The body is sent immediately or by `end`; the response
 * fields fill in as data arrives.
 */
export class RawCall {
  headers: IncomingHttpHeaders = {};
  bytes = 0;
  readonly stream: ClientHttp2Stream;
  readonly closed: Promise<unknown>;
  readonly end: (body: Uint8Array) => void;

  constructor(
    session: ClientHttp2Session,
    path: string,
    body: Uint8Array | undefined,
    headers = {},
  ) {
    const stream = session.request({
      ':method': 'POST',
      ':path': path,
      'content-type': 'application/grpc',
      te: 'trailers',
      ...headers,
    });
    const take = (received: IncomingHttpHeaders): void => {
      this.headers = { ...this.headers, ...received };
    };
    stream.on('response', take).on('trailers', take);
    stream.on('data', (chunk: Buffer) => (this.bytes += chunk.byteLength));
    stream.on('error', () => undefined);
    this.stream = stream;
    this.closed = new Promise((resolve) => stream.on('close', resolve));
    this.end = (bytes) => stream.end(bytes);
    if (body !== undefined) this.end(body);
  }

  get status(): string | undefined {
    const status = this.headers['grpc-status'];
    return typeof status === 'string' ? status : undefined;
  }
}

export function connectTo(port: number, windowBytes?: number): ClientHttp2Session {
  const settings = windowBytes === undefined ? {} : { initialWindowSize: windowBytes };
  const session = connect(`http://127.0.0.1:${port}`, { settings });
  session.on('error', () => undefined);
  return session;
}

export async function waitUntil(what: string, done: () => boolean): Promise<void> {
  const deadline = Date.now() + 10_000;
  while (!done()) {
    if (Date.now() > deadline) throw new Error(`${what}: not within 10 s`);
    await new Promise((resolve) => setImmediate(resolve));
  }
}
