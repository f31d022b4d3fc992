/**
 * Generates load on the streaming Pipeline RPC, in a closed loop: each reply starts the next batch.
 * All keys have the same value.
 */
import { once } from 'node:events';
import { connect, type ClientHttp2Session } from 'node:http2';
import type { BatchReply } from '../../../proto/messages.js';
import { timeoutMsMax } from '../../../src/client/client-options.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { rpc } from '../../../src/wire/rpc.js';
import { readMessages } from '../coordination/grpc-connection.js';
import { buildKey, valueBytes, writeKey, type KeySource } from './key-space.js';
import { LoadRecorder, type LoadStats } from './load-stats.js';
import { frameMessage } from './unary-load.js';

export interface PipelineLoad {
  /** Plaintext addresses as host:port. Connections are assigned to them round-robin. */
  readonly addresses: readonly string[];
  readonly operation: 'put' | 'get';
  readonly nextKey: KeySource;
}

const connectionCount = 4;
const batchesPerConnection = 8;
const operationsPerBatch = 128;
/** HTTP/2's default window of 64 KiB would hold only two replies to batched gets. */
const flowControlWindowBytes = 8 * MiB;
/** A connection that is silent for this long fails the load. */
const silenceTimeoutMs = 60_000;
const value = Buffer.alloc(valueBytes, 'v');

/** Copies an encoded operation and overwrites only its key, which leaves CPU time to the nodes. */
class BatchTemplate {
  private readonly encoded: Buffer;
  private readonly keyOffset: number;

  constructor(operation: PipelineLoad['operation']) {
    const key = buildKey(0);
    const operations = [operation === 'put' ? { put: { key, value } } : { get: { key } }];
    this.encoded = Buffer.from(rpc.pipeline.request.encode({ operations }));
    this.keyOffset = this.encoded.indexOf(key);
  }

  encode(id: number, keyNumbers: readonly number[]): Buffer {
    const { encoded, keyOffset } = this;
    const operations = Buffer.alloc(keyNumbers.length * encoded.length, encoded);
    for (const [n, keyNumber] of keyNumbers.entries())
      writeKey(keyNumber, operations, n * encoded.length + keyOffset);
    // With the longest deadline, queueing on a slow machine shows as latency, and not as a failure.
    const head = rpc.pipeline.request.encode({ id, timeoutMs: timeoutMsMax });
    // Concatenated protobuf messages decode as one merged message.
    return frameMessage(Buffer.concat([head, operations]));
  }
}

/** Checks that each put was applied and that each get returned a value. */
function findReplyProblem({ results = [] }: BatchReply, count: number): string | undefined {
  if (results.length !== count) return `${results.length} results for ${count} operations`;
  const wrong = results.find(
    ({ put, get }) => put?.applied !== true && get?.kv?.value.length !== valueBytes,
  );
  return wrong && (wrong.error?.message ?? 'a put was not applied, or a get returned no value');
}

/** Sends batches until the keys run out, and returns the number of operations. */
async function sendBatches(
  session: ClientHttp2Session,
  { operation, nextKey }: PipelineLoad,
  recorder: LoadRecorder,
): Promise<number> {
  await once(session, 'connect');
  session.setLocalWindowSize(flowControlWindowBytes);
  const stream = session.request({
    ':method': 'POST',
    ':path': rpc.pipeline.path,
    'content-type': 'application/grpc',
    te: 'trailers',
  });
  const fail = (problem: string): void => void stream.destroy(new Error(problem));
  session.on('error', (error) => fail(String(error)));
  stream.setTimeout(silenceTimeoutMs, () => fail(`no reply for ${silenceTimeoutMs} ms`));
  const template = new BatchTemplate(operation);
  const pending = new Map<number, { readonly sentMs: number; readonly count: number }>();
  let lastId = 0;
  let operations = 0;
  const sendBatch = (): void => {
    const keys = Array.from({ length: operationsPerBatch }, nextKey).filter((n) => n !== undefined);
    if (keys.length > 0) {
      pending.set(++lastId, { sentMs: performance.now(), count: keys.length });
      stream.write(template.encode(lastId, keys));
    } else if (pending.size === 0 && !stream.writableEnded) stream.end();
  };
  readMessages(stream, (bytes) => {
    const reply = rpc.pipeline.reply.decode(bytes);
    const { id = 0 } = reply;
    const batch = pending.get(id);
    if (batch === undefined) return fail(`a reply names the unknown batch ${id}`);
    const problem = findReplyProblem(reply, batch.count);
    if (problem !== undefined) return fail(problem);
    pending.delete(id);
    operations += batch.count;
    recorder.recordSuccess(batch.sentMs);
    sendBatch();
  });
  for (let n = 0; n < batchesPerConnection; n++) sendBatch();
  await once(stream, 'close');
  if (pending.size > 0) throw new Error(`the stream closed with ${pending.size} open batches`);
  return operations;
}

/** Runs the load, and rejects if any operation fails. The latencies are those of whole batches. */
export async function runPipelineLoad(load: PipelineLoad): Promise<LoadStats> {
  const { addresses } = load;
  const recorder = new LoadRecorder();
  const settings = { initialWindowSize: flowControlWindowBytes };
  const sessions = Array.from({ length: connectionCount }, (_, n) =>
    connect(`http://${addresses[n % addresses.length]}`, { settings }),
  );
  try {
    const counts = await Promise.all(sessions.map((each) => sendBatches(each, load, recorder)));
    return { ...recorder.summarize(), operations: counts.reduce((sum, count) => sum + count) };
  } finally {
    for (const session of sessions) session.destroy();
  }
}
