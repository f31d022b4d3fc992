/**
 * The benchmark's load generator, which runs in its own process. It sends gRPC requests over raw
 * HTTP/2 streams in a closed loop: each stream sends its next request when the previous one is
 * answered.
 *
 * It takes a JSON `LoadSpec` as its argument, and prints a JSON `LoadResult`.
 */
import { connect, type ClientHttp2Session, type ClientHttp2Stream } from 'node:http2';
import { once } from 'node:events';
import { build, type Histogram } from 'hdr-histogram-js';
import { createCodec } from '../../../proto/definitions.js';
import type {
  BatchReply,
  BatchRequest,
  GetRequest,
  OperationMessage,
  PutRequest,
} from '../../../proto/messages.js';

export interface LoadSpec {
  readonly endpoints: readonly string[];
  readonly operation: 'put' | 'get';
  readonly connections: number;
  /** Requests in flight on each connection. */
  readonly streams: number;
  /**
   * Operations per request. If it is above 1, requests are sent as batches on the streaming
   * Pipeline RPC.
   */
  readonly batch: number;
  readonly seconds: number;
  /** Stops early after this many operations. 0 means no limit. */
  readonly operationsMax: number;
  /**
   * Number of keys, named `key-%012d` from 0. Puts use them sequentially, and gets pick them at
   * random.
   */
  readonly keys: number;
  readonly valueBytes: number;
  /** Read level of unary gets; linearizable if absent. */
  readonly level?: number;
  /**
   * A base64url session token to send with unary gets, which then also request a token in the
   * reply.
   */
  readonly token?: string;
}

export interface LoadResult {
  readonly operations: number;
  readonly errors: number;
  readonly firstError: string;
  readonly seconds: number;
  /** Median request latency in microseconds. */
  readonly p50Us: number;
  readonly p99Us: number;
  readonly p999Us: number;
}

const putRequestCodec = createCodec<PutRequest>('quorate.v1.PutRequest');
const getRequestCodec = createCodec<GetRequest>('quorate.v1.GetRequest');
const batchRequestCodec = createCodec<BatchRequest>('quorate.v1.BatchRequest');
const batchReplyCodec = createCodec<BatchReply>('quorate.v1.BatchReply');

/**
 * HTTP/2 flow-control window of each stream and connection. The default of 64 KiB would hold only
 * two replies to batched gets.
 */
const flowControlWindowBytes = 8 * 1024 * 1024;

function frameMessage(message: Uint8Array): Buffer {
  const framed = Buffer.allocUnsafe(5 + message.byteLength);
  framed[0] = 0;
  framed.writeUInt32BE(message.byteLength, 1);
  framed.set(message, 5);
  return framed;
}

const formatKey = (n: number): Buffer => Buffer.from(`key-${String(n).padStart(12, '0')}`);

class LoadRun {
  readonly histogram: Histogram = build({
    lowestDiscernibleValue: 1,
    highestTrackableValue: 60_000_000,
    numberOfSignificantValueDigits: 3,
  });
  operations = 0;
  errors = 0;
  firstError = '';
  private issuedOperationCount = 0;
  /** Cached encoding of a batch with one operation, used as a template. */
  private batchTemplate: Buffer | undefined;
  private readonly spec: LoadSpec;
  private readonly putValue: Buffer;
  private readonly getRequestOptions: Omit<GetRequest, 'key'>;
  private readonly deadlineMs: number;

  constructor(spec: LoadSpec) {
    this.spec = spec;
    this.putValue = Buffer.alloc(spec.valueBytes, 'v');
    const { level, token } = spec;
    this.getRequestOptions = {
      ...(level === undefined ? {} : { level }),
      ...(token === undefined
        ? {}
        : { header: { token: Buffer.from(token, 'base64url'), returnToken: true } }),
    };
    this.deadlineMs = performance.now() + spec.seconds * 1000;
  }

  get isFinished(): boolean {
    const { operationsMax } = this.spec;
    return (
      performance.now() >= this.deadlineMs ||
      (operationsMax > 0 && this.issuedOperationCount >= operationsMax)
    );
  }

  /** Returns the next operation to send. */
  nextOperation(): OperationMessage {
    return this.buildOperation(this.nextKeyNumber());
  }

  /**
   * Returns the next batch as a gRPC frame. To leave CPU time to the nodes on the same machine, it
   * copies an encoded template and overwrites only the digits of each key.
   */
  nextBatch(id: number): Buffer {
    const one = (this.batchTemplate ??= Buffer.from(
      batchRequestCodec.encode({ operations: [this.buildOperation(0)] }),
    ));
    const lastDigitAt = one.indexOf(formatKey(0)) + formatKey(0).length - 1;
    // Concatenated protobuf messages decode as one merged message.
    const head = batchRequestCodec.encode({ id });
    const bytes = Buffer.allocUnsafe(head.length + this.spec.batch * one.length).fill(
      one,
      head.length,
    );
    bytes.set(head);
    for (let from = head.length; from < bytes.length; from += one.length)
      for (let n = this.nextKeyNumber(), at = from + lastDigitAt; n > 0; n = Math.floor(n / 10))
        bytes[at--] = 0x30 + (n % 10);
    return frameMessage(bytes);
  }

  private nextKeyNumber(): number {
    const { operation, keys } = this.spec;
    const n = this.issuedOperationCount++;
    return operation === 'put' ? n % keys : Math.floor(Math.random() * keys);
  }

  private buildOperation(n: number): OperationMessage {
    const { operation } = this.spec;
    const key = formatKey(n);
    return operation === 'put'
      ? { put: { key, value: this.putValue } }
      : { get: { key, ...this.getRequestOptions } };
  }

  recordResult(startedMs: number, operations: number, error: string | undefined): void {
    if (error === undefined) {
      this.operations += operations;
      this.histogram.recordValue(Math.max(1, Math.round((performance.now() - startedMs) * 1000)));
    } else {
      this.errors += operations;
      if (this.firstError === '') this.firstError = error;
    }
  }
}

const grpcRequestHeaders = {
  ':method': 'POST',
  'content-type': 'application/grpc',
  te: 'trailers',
};

/** Sends unary requests one at a time until the load ends. */
async function runUnaryLoop(session: ClientHttp2Session, load: LoadRun): Promise<void> {
  await new Promise<void>((resolve) => {
    const send = (): void => {
      if (load.isFinished || session.destroyed) {
        resolve();
        return;
      }
      const { put, get } = load.nextOperation();
      const [path, bytes] = put
        ? ['/quorate.v1.KV/Put', putRequestCodec.encode(put)]
        : ['/quorate.v1.KV/Get', getRequestCodec.encode(get ?? { key: new Uint8Array() })];
      const started = performance.now();
      const stream = session.request({ ...grpcRequestHeaders, ':path': path });
      let status: string | undefined;
      stream.on('response', (headers) => (status = readGrpcStatus(headers) ?? status));
      stream.on('trailers', (trailers) => (status = readGrpcStatus(trailers) ?? status));
      stream.on('error', () => undefined);
      stream.on('close', () => {
        load.recordResult(
          started,
          1,
          status === '0' ? undefined : `grpc-status ${status ?? 'missing'}`,
        );
        send();
      });
      stream.resume();
      stream.end(frameMessage(bytes));
    };
    send();
  });
}

function readGrpcStatus(headers: Record<string, unknown>): string | undefined {
  const status = headers['grpc-status'];
  return typeof status === 'string' ? status : undefined;
}

/** Sends batches on one stream of the Pipeline RPC, keeping `spec.streams` batches in flight. */
async function runPipelineLoop(
  session: ClientHttp2Session,
  load: LoadRun,
  spec: LoadSpec,
): Promise<void> {
  const stream = session.request({ ...grpcRequestHeaders, ':path': '/quorate.v1.KV/Pipeline' });
  const started = new Map<number, number>();
  let id = 0;
  const send = (): void => {
    if (load.isFinished) {
      if (started.size === 0 && !stream.writableEnded) stream.end();
      return;
    }
    id += 1;
    started.set(id, performance.now());
    stream.write(load.nextBatch(id));
  };
  readFrames(stream, (bytes) => {
    const reply = batchReplyCodec.decode(bytes);
    const startedMs = started.get(reply.id ?? 0) ?? performance.now();
    started.delete(reply.id ?? 0);
    load.recordResult(startedMs, spec.batch, findReplyProblem(reply, spec));
    send();
  });
  stream.on('error', () => undefined);
  for (let n = 0; n < spec.streams; n++) send();
  await once(stream, 'close');
}

/** Checks that each put was applied and that each get returned a value. */
function findReplyProblem(
  { results = [] }: BatchReply,
  { batch, valueBytes }: LoadSpec,
): string | undefined {
  if (results.length !== batch) return `${results.length} results for ${batch} operations`;
  const wrong = results.find(
    ({ put, get }) => put?.applied !== true && get?.kv?.value.length !== valueBytes,
  );
  return wrong && (wrong.error?.message ?? 'a put was not applied, or a get brought no value');
}

function readFrames(stream: ClientHttp2Stream, take: (message: Buffer) => void): void {
  let pending: Buffer = Buffer.alloc(0);
  stream.on('data', (chunk: Buffer) => {
    pending = pending.length === 0 ? chunk : Buffer.concat([pending, chunk]);
    while (pending.length >= 5 && pending.length >= 5 + pending.readUInt32BE(1)) {
      const end = 5 + pending.readUInt32BE(1);
      take(pending.subarray(5, end));
      pending = pending.subarray(end);
    }
  });
}

async function runLoad(spec: LoadSpec): Promise<LoadResult> {
  const sessions = await Promise.all(
    Array.from({ length: spec.connections }, async (_, n) => {
      const session = connect(`http://${spec.endpoints[n % spec.endpoints.length]}`, {
        settings: { initialWindowSize: flowControlWindowBytes },
      });
      session.on('error', () => undefined);
      await once(session, 'connect');
      session.setLocalWindowSize(flowControlWindowBytes);
      return session;
    }),
  );
  const load = new LoadRun(spec);
  const started = performance.now();
  await Promise.all(
    sessions.flatMap((session) =>
      spec.batch > 1
        ? [runPipelineLoop(session, load, spec)]
        : Array.from({ length: spec.streams }, () => runUnaryLoop(session, load)),
    ),
  );
  const seconds = (performance.now() - started) / 1000;
  for (const session of sessions) session.close();
  return {
    operations: load.operations,
    errors: load.errors,
    firstError: load.firstError,
    seconds,
    p50Us: load.histogram.getValueAtPercentile(50),
    p99Us: load.histogram.getValueAtPercentile(99),
    p999Us: load.histogram.getValueAtPercentile(99.9),
  };
}

const loadSpecJson = process.argv[2];
if (loadSpecJson !== undefined) {
  // The parent process produced this JSON, so it needs no validation.
  process.stdout.write(`${JSON.stringify(await runLoad(JSON.parse(loadSpecJson) as LoadSpec))}\n`);
}
