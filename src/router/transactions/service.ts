/** Answers the transaction calls of other nodes, for the shards that this node leads. */
import type { ClusterView } from '../../cluster/cluster-view.js';
import { invalid, KvError, messageOf } from '../../runtime/errors.js';
import type { GroupId, LocalTransactionCalls } from '../../shard/transactions/calls.js';
import { pinSlotOr, slotOf } from '../../slots/slot.js';
import { toKvError } from '../../wire/status.js';
import { notLeaderError } from '../forwarding/delivery-errors.js';
import type { UnaryMethod, UnaryMethods } from '../calls/unary.js';
import { callDefinitions, decodeRequest, encodeOutcome } from './messages.js';
import type { CallDefinition, CallName, Redirect } from './messages.js';

/** This node's replica of a shard. */
export interface LocalReplica {
  readonly isLeader: boolean;
  readonly leaderNode: number | undefined;
  readonly transactions: LocalTransactionCalls;
}

export interface TransactionServiceOptions {
  readonly view: ClusterView;
  readonly findReplica: (shard: GroupId) => LocalReplica | undefined;
}

/** Returns the handlers for the peer port. They must not be served on a client port. */
export function createTransactionMethods(options: TransactionServiceOptions): UnaryMethods {
  const createEntry = <N extends CallName>(name: N): [string, UnaryMethod] => {
    const definition = callDefinitions[name];
    const method: UnaryMethod = (request, call, done) => {
      // A prepare or finish may still be applied after its deadline.
      call.markMayHaveApplied();
      serve(options, definition, request).then(
        (reply) => done(undefined, reply),
        (error: unknown) => done(toKvError(error), undefined),
      );
    };
    return [definition.path, method];
  };
  return new Map((Object.keys(callDefinitions) as CallName[]).map(createEntry));
}

async function serve<Q, R>(
  { view, findReplica }: TransactionServiceOptions,
  definition: CallDefinition<Q, R>,
  encoded: Uint8Array,
): Promise<Uint8Array> {
  const { to, request } = decodeOrReject(() => decodeRequest(definition.request, encoded));
  const replica = findReplica(to);
  if (replica?.isLeader !== true) {
    const leader = replica?.leaderNode;
    throw notLeaderError(leader, leader === undefined ? undefined : view.findClientAddress(leader));
  }
  try {
    const reply = await definition.invoke(replica.transactions, request);
    return encodeOutcome(definition.reply, { kind: 'answered', reply });
  } catch (error) {
    if (!(error instanceof KvError) || error.code !== 'KV_WRONG_SHARD') throw error;
    const redirect = buildRedirect(view, to, definition.listKeys?.(request) ?? [], error);
    return encodeOutcome(definition.reply, { kind: 'moved', ...redirect });
  }
}

function decodeOrReject<T>(decode: () => T): T {
  try {
    return decode();
  } catch (error) {
    throw invalid(`a node has sent a malformed call of a transaction: ${messageOf(error)}`);
  }
}

/** A shard knows of a handover before the slot map does, and tells this node's view. */
function buildRedirect(
  view: ClusterView,
  from: GroupId,
  keys: readonly Uint8Array[],
  error: KvError,
): Redirect {
  const slots = new Set(keys.flatMap((key) => [slotOf(key), view.findKeySlot(key)]));
  const pin = pinSlotOr(error.fields.pinSlot, undefined);
  if (pin !== undefined) slots.add(pin);
  const owners = [...slots].flatMap((slot) => {
    const owner = view.findOwner(slot);
    return owner === undefined || owner.shard === from ? [] : [{ ...owner, slot }];
  });
  return { error, mapVersion: view.version, owners };
}
