import { expect } from 'chai';
import fc from 'fast-check';
import type { Codec } from '../../../proto/definitions.js';
import { defaultLimits } from '../../../src/config/limits.js';
import type { KeyValue, Write } from '../../../src/shard/apply/command.js';
import { encodeWrites } from '../../../src/shard/apply/codecs/command-codec.js';
import {
  requireOperationBody,
  toResultMessage,
  parseSession,
  parseTransaction,
  parseWrite,
} from '../../../src/router/messages/convert.js';
import { buildForwardedWrites } from '../../../src/router/forwarding/forwarded-request.js';
import { toWriteOutcome, type WriteOutcome } from '../../../src/router/messages/outcomes.js';
import { isWrite, writeKinds, type WriteBody } from '../../../src/wire/operations.js';
import { rpc } from '../../../src/wire/rpc.js';
import { anyResult, anyWrite } from '../../shard/support/arbitraries.js';

const terms = {
  clusterId: 'test',
  mapVersion: 3,
  replyBytesMax: 1000,
  wantPositions: false,
  onMapVersion: () => undefined,
};

/**
 * Generates only writes that a client can send: with a session, and with no delete condition other
 * than a revision.
 */
const sendable = anyWrite
  .filter(({ operation }) =>
    operation.kind === 'transaction'
      ? operation.compare.length + operation.then.length + operation.else.length > 0 &&
        [...operation.then, ...operation.else].every(isAskable)
      : isAskable(operation),
  )
  .map(({ operation, session }): Write => {
    if (session === undefined) return { operation, session };
    const sequence = Math.min(session.sequence + 1, Number.MAX_SAFE_INTEGER - 1);
    const firstUnacknowledged = Math.min(session.firstUnacknowledged, sequence);
    return { operation, session: { ...session, sequence, firstUnacknowledged } };
  });

type Inner = Exclude<Write['operation'], { kind: 'transaction' }> | { readonly kind: 'get' };

function isAskable(operation: Inner): boolean {
  return operation.kind !== 'delete' || operation.condition.kind !== 'absent';
}

/** Decodes a forwarded request as the receiving node does. */
function readThere(path: string, bytes: Uint8Array): Write[] {
  if (path === rpc.txn.path) {
    const request = rpc.txn.request.decode(bytes);
    const operation = parseTransaction(request, defaultLimits);
    return [{ operation, session: parseSession(request.session) }];
  }
  const kind = writeKinds.find((each) => rpc[each].path === path);
  if (kind !== undefined)
    return [
      parseWrite({ kind, request: rpc[kind].request.decode(bytes) } as WriteBody, defaultLimits),
    ];
  expect(path).to.equal(rpc.batch.path);
  return (rpc.batch.request.decode(bytes).operations ?? []).map((message) => {
    const body = requireOperationBody(message);
    if (!isWrite(body)) throw new Error(`${body.kind} is no write`);
    return parseWrite(body, defaultLimits);
  });
}

const key = Buffer.from('k');
const condition = { kind: 'none' } as const;
const examples = {
  put: { kind: 'put', key, value: key, ttlMs: 0, condition, returnPrevious: true },
  delete: { kind: 'delete', key, condition, returnPrevious: true },
  increment: { kind: 'increment', key, delta: 1, ttlMs: 0 },
  transaction: { kind: 'transaction', compare: [], then: [], else: [] },
} as const;

const logged = (writes: readonly Write[]): string =>
  Buffer.from(encodeWrites(writes, 1)).toString('hex');

describe('a write that is forwarded to another node', () => {
  it('R50: has the same bytes in the Raft log as if sent directly, so that a retry by either route is recognised as a duplicate', () => {
    fc.assert(
      fc.property(sendable, (write) => {
        const isBatchable = write.operation.kind !== 'transaction';
        for (const writes of isBatchable ? [[write], [write, write]] : [[write]]) {
          const { path, encodeRequest } = buildForwardedWrites(writes, terms);
          expect(logged(readThere(path, encodeRequest()))).to.equal(logged(writes));
        }
      }),
    );
  });

  it('D886: still keeps the expiry, alone, in a batch and in a transaction', () => {
    const put = { ...examples.put, ttlMs: 5, keepsExpiry: true };
    const write = { operation: put, session: undefined };
    const transaction = { ...write, operation: { ...examples.transaction, then: [put] } };
    for (const writes of [[write], [write, write], [transaction]]) {
      const { path, encodeRequest } = buildForwardedWrites(writes, terms);
      expect(logged(readThere(path, encodeRequest()))).to.equal(logged(writes));
    }
  });

  it('returns the result of the node that executed it, unchanged', () => {
    fc.assert(
      fc.property(anyResult, (brought) => {
        if (brought.kind === 'refused') return;
        const result = toWriteOutcome(brought, undefined);
        if (result.kind === 'get' || result.kind === 'failed') return;
        if (result.kind === 'grant' || result.kind === 'renew' || result.kind === 'revoke') return;
        const write = { operation: examples[result.kind], session: undefined };
        const expectResult = (writes: readonly Write[], reply: Uint8Array): void => {
          const [found] = buildForwardedWrites(writes, terms).decodeReply(reply).results;
          expect(plain(found)).to.deep.equal(plain(result));
        };
        if (result.kind === 'transaction') {
          const results = result.results.map((each) => toResultMessage(each, undefined));
          expectResult([write], rpc.txn.reply.encode({ ...result, results }));
          return;
        }
        const message = toResultMessage(result, { mapVersion: 3, logTimeMs: 1 });
        const codec: Codec<object> = rpc[result.kind].reply;
        expectResult([write], codec.encode(message[result.kind] ?? {}));
        expectResult([write, write], rpc.batch.reply.encode({ results: [message, message] }));
      }),
    );
  });

  it('fails with an unknown outcome if the reply has no result, or the result of a different kind of operation', () => {
    const write = { operation: examples.increment, session: undefined };
    const cases = [
      [[write], new Uint8Array()],
      [[write, write], rpc.batch.reply.encode({ results: [] })],
      [[write, write], rpc.batch.reply.encode({ results: [{ get: { found: false } }] })],
    ] as const;
    for (const [writes, reply] of cases) {
      const [found] = buildForwardedWrites(writes, terms).decodeReply(reply).results;
      expect(found?.kind === 'failed' && found.error.outcome).to.equal('unknown');
    }
  });
});

/**
 * Copies decoded messages into plain objects, since unsent fields exist only on their prototypes.
 */
function plain(outcome: WriteOutcome | undefined): unknown {
  if (outcome?.kind === 'transaction')
    return { ...outcome, results: outcome.results.map((each) => plain(each)) };
  if (outcome?.kind === 'get') return { ...outcome, kv: recordOf(outcome.kv) };
  return outcome !== undefined && 'previous' in outcome
    ? { ...outcome, previous: recordOf(outcome.previous) }
    : outcome;
}

function recordOf(kv: KeyValue | undefined): KeyValue | undefined {
  if (kv === undefined) return undefined;
  const { key, value, revision, expiresAtMs } = kv;
  return { key, value, revision, expiresAtMs };
}
