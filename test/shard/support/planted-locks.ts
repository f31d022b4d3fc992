/** Locks slots of one replica by applying the entries of a round directly, without a coordinator. */
import { groupId } from '../../../raft/index.js';
import type { Mutation } from '../../../src/shard/apply/commands/optimistic-commit.js';
import type { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import {
  encodeFinishCommand,
  encodePrepareCommand,
} from '../../../src/shard/apply/transactions/commands.js';
import { encodePrepare } from '../../../src/shard/apply/transactions/part-codec.js';
import type { Decision, Part, RoundId } from '../../../src/shard/apply/transactions/part.js';
import { bytes } from './command-texts.js';
import type { Replica } from './replica.js';

let roundCount = 0;

/** Returns a new round id of shard 7. */
export function createRound(): RoundId {
  return { shard: groupId(7), generation: 0, term: 1, counter: ++roundCount };
}

export function store(key: string, value: string): Mutation {
  return { kind: 'store', key: bytes(key), type: undefined, value: bytes(value), expiresAtMs: 0 };
}

export function persist(key: string): Mutation {
  return { kind: 'expiry', key: bytes(key), expiresAtMs: 0 };
}

/** Builds a part that is valid while the slot of the mutation's key is unchanged. */
export function buildPart(machine: ShardMachine, mutation: Mutation): Part {
  const slot = machine.findSlot(mutation.key);
  const { change } = machine.slotState(slot);
  return { slot, change, readSet: [], changes: [{ writeSet: [mutation] }] };
}

/** Prepares one mutation, and returns a function that finishes its round. */
export async function lock(
  replica: Replica,
  mutation: Mutation,
  readSet: Part['readSet'] = [],
): Promise<(decision?: Decision) => Promise<unknown>> {
  const { machine } = replica;
  const round = createRound();
  const prepare = encodePrepare({ round, parts: [{ ...buildPart(machine, mutation), readSet }] });
  const [result] = await replica.apply([encodePrepareCommand([prepare], machine.logTimeMs)]);
  if (result?.votes?.[0] !== 'valid') throw new Error('the prepare was refused');
  return (decision = 'committed') =>
    replica.apply([encodeFinishCommand([{ round, decision }], machine.logTimeMs)]);
}
