/** Shorthand builders of parts, and of the log commands of two-phase commit. */
import { groupId } from '../../../raft/index.js';
import type { Session } from '../../../src/shard/apply/command.js';
import { encodeResult } from '../../../src/shard/apply/codecs/result-codec.js';
import {
  encodeCommitCommand,
  encodeFinishCommand,
  encodePrepareCommand,
} from '../../../src/shard/apply/transactions/commands.js';
import { encodePrepare } from '../../../src/shard/apply/transactions/part-codec.js';
import type {
  Decision,
  Part,
  PartChange,
  PartMutation,
  RoundId,
  SessionResult,
} from '../../../src/shard/apply/transactions/part.js';
import { bytes } from './command-texts.js';
import type { Replica } from './replica.js';

/** `Replica` gives every entry term 1. */
export function round(counter: number, term = 1): RoundId {
  return { shard: groupId(9), generation: 0, term, counter };
}

export function store(key: string, value: string, expiresAtMs = 0): PartMutation {
  return { kind: 'store', key: bytes(key), type: undefined, value: bytes(value), expiresAtMs };
}

export const drop = (key: string): PartMutation => ({ kind: 'remove', key: bytes(key) });

export function expireAt(key: string, expiresAtMs: number): PartMutation {
  return { kind: 'expiry', key: bytes(key), expiresAtMs };
}

export const change = (...writeSet: PartMutation[]): PartChange => ({ writeSet });

export function resultIn(session: Session): SessionResult {
  const result = encodeResult({ kind: 'transaction', succeeded: true, results: [], revision: 1 });
  return { session, fingerprint: { hash: 1, length: 1 }, result };
}

/** Builds the part of a round that has just read `key`. */
export async function readPart(
  replica: Replica,
  key: string,
  ...changes: PartChange[]
): Promise<Part> {
  const slot = replica.machine.findSlot(bytes(key));
  const readSet = [{ key: bytes(key), revision: (await replica.get(key))?.revision ?? 0 }];
  return { slot, change: replica.machine.slotState(slot).change, readSet, changes };
}

export function prepare(counter: number, parts: readonly Part[], logTimeMs = 1000): Uint8Array {
  return encodePrepareCommand([encodePrepare({ round: round(counter), parts })], logTimeMs);
}

export function commit(counter: number, parts: readonly Part[], logTimeMs = 1000): Uint8Array {
  const participants = [groupId(2), groupId(3)];
  return encodeCommitCommand({ round: round(counter), parts, participants }, logTimeMs);
}

export function finish(counter: number, decision: Decision, logTimeMs = 1000): Uint8Array {
  return encodeFinishCommand([{ round: round(counter), decision }], logTimeMs);
}

/** Applies commands in one batch, and returns their votes, separated by spaces. */
export async function vote(replica: Replica, ...commands: Uint8Array[]): Promise<string> {
  return (await replica.apply(commands)).flatMap(({ votes = [] }) => votes).join(' ');
}
