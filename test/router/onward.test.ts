import { expect } from 'chai';
import fc from 'fast-check';
import { defaultLimits } from '../../src/config/limits.js';
import type { KeyValue, Write } from '../../src/shard/apply/command.js';
import { encodeWrites } from '../../src/shard/apply/command-codec.js';
import {
  requireOperationBody,
  toResultMessage,
  parseSession,
  parseTransaction,
  parseWrite,
} from '../../src/router/convert.js';
import { buildForwardedWrites } from '../../src/router/forwarded-request.js';
import { toWriteOutcome, type WriteOutcome } from '../../src/router/outcomes.js';
import { isWrite } from '../../src/wire/operations.js';
import { rpc } from '../../src/wire/rpc.js';
import { anyResult, anyWrite } from '../shard/support/arbitraries.js';

const terms = {
  clusterId: 'test',
  mapVersion: 3,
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
        const { path, encodeRequest: request } = buildForwardedWrites([write], terms);
        expect(logged(readThere(path, request()))).to.equal(logged([write]));
      }),
    );
  });

  it('returns the result of the node that executed it, unchanged', () => {
    fc.assert(
      fc.property(anyResult, (brought) => {
        if (brought.kind === 'refused') return;
        const result = toWriteOutcome(brought, undefined);
        const reply =
          result.kind === 'transaction'
            ? rpc.txn.reply.encode({
                ...result,
                results: result.results.map((each) => toResultMessage(each, undefined)),
              })
            : rpc.batch.reply.encode({ results: [toResultMessage(result, undefined)] });
        if (result.kind === 'get' || result.kind === 'failed') return;
        const onward = buildForwardedWrites(
          [{ operation: examples[result.kind], session: undefined }],
          terms,
        );
        const [found] = onward.decodeReply(reply).results;
        expect(plain(found)).to.deep.equal(plain(result));
      }),
    );
  });

  it('fails with an unknown outcome if the reply has no result, or the result of a different kind of operation', () => {
    const onward = buildForwardedWrites(
      [{ operation: examples.increment, session: undefined }],
      terms,
    );
    for (const results of [[], [{ get: { found: false } }]]) {
      const [found] = onward.decodeReply(rpc.batch.reply.encode({ results })).results;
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
