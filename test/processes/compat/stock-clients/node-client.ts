/**
 * A grpc-js client that shares no code with the project. Usage: node-client.js PROTO_DIRECTORY ADDRESS
 * [CA_FILE TOKEN]
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { Client, credentials, Metadata, status, type ServiceError } from '@grpc/grpc-js';
import { loadSync, type ServiceDefinition } from '@grpc/proto-loader';
import type { BatchReply, GetReply, ScanReply } from '../../../../proto/messages.js';

const [protoDirectory = '', address = '', ca, token] = process.argv.slice(2);
const service = loadSync('quorate/v1/kv.proto', {
  includeDirs: [protoDirectory],
  longs: Number,
  defaults: true,
})['quorate.v1.KV'] as ServiceDefinition;
const client = new Client(
  address,
  ca === undefined ? credentials.createInsecure() : credentials.createSsl(readFileSync(ca)),
  {
    'grpc.enable_http_proxy': 0,
    'grpc.keepalive_time_ms': 10,
    'grpc.ssl_target_name_override': 'node.quorate',
  },
);
const metadata = new Metadata();
if (token !== undefined) metadata.set('authorization', `Bearer ${token}`);

function method(name: string): [string, (request: object) => Buffer, (reply: Buffer) => object] {
  const { path, requestSerialize, responseDeserialize } = service[name] ?? assert.fail(name);
  return [path, requestSerialize, responseDeserialize];
}

function call(name: string, request: object): Promise<unknown> {
  return new Promise((resolve, reject) => {
    client.makeUnaryRequest(...method(name), request, metadata, (error, reply) => {
      if (error === null) resolve(reply);
      else reject(error);
    });
  });
}

const [key, large] = [Buffer.from('node'), Buffer.alloc(1_000_000, 'v')];
const batches = client.makeBidiStreamRequest(...method('Pipeline'), metadata);
const other = client.makeBidiStreamRequest(...method('Pipeline'), metadata);
await call('Put', { key, value: large });
// Cancelling this stream must not break the connection, which the first stream also uses.
other.on('error', () => undefined).cancel();
assert.deepEqual(((await call('Get', { key })) as GetReply).kv?.value, large);
await assert.rejects(
  call('Put', { value: key }),
  (error: ServiceError) =>
    error.code === status.INVALID_ARGUMENT &&
    error.metadata.get('grpc-status-details-bin').length === 1,
);

for (let id = 0; id < 20; id++)
  batches.write({ id, operations: [{ put: { key: Buffer.from(`node/${id}`), value: key } }] });
batches.end();
const replies = (await batches.toArray()) as BatchReply[];
assert.equal(new Set(replies.map(({ id }) => id)).size, 20);

const scan = client.makeServerStreamRequest(
  ...method('Scan'),
  { prefix: Buffer.from('node/') },
  metadata,
);
const pages = (await scan.toArray()) as ScanReply[];
assert.equal(pages.flatMap(({ kvs }) => kvs ?? []).length, 20);
client.close();
console.log('all well');
