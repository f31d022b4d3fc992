/** An application that has its own use for the libraries that the client uses. */
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { AbstractLevel } from 'abstract-level';
import protobuf from 'protobufjs';
import useClient from './use-client.cjs';

const id = '1234567890123456789';
const { root } = protobuf.parse('syntax = "proto3"; message Order { int64 id = 1; }');
const order = root.lookupType('Order');
const bytes = order.encode(order.fromObject({ id })).finish();

await import('quorate/testing');
for (const name of ['quorate', 'quorate-client']) {
  const client = await import(name);
  assert.equal(String(order.decode(bytes).id), id);
  assert.equal(createRequire(import.meta.url)(name).KvError, client.KvError);
  assert.ok(client.QuorateLevel.prototype instanceof AbstractLevel);
  console.log(await useClient(client));
}
