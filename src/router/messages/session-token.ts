/**
 * Encodes and decodes session tokens, which carry slot positions for read-your-writes and monotonic
 * reads.
 */
import { createCodec } from '../../../proto/definitions.js';
import type { ReplyHeader, RequestHeader, SessionTokenMessage } from '../../../proto/messages.js';
import { invalid, messageOf, notAppliedError, type KvError } from '../../runtime/errors.js';
import { isPin } from '../../slots/pins.js';
import { toSlotOrPin, pinSlotMax, slotCount, type Slot } from '../../slots/slot.js';
import { mergePosition, type SlotPosition } from '../../shard/reads/slot-position.js';
import { findExcessLength } from '../../wire/list-length.js';
import { overLimitError } from './convert.js';

/** This leaves room for every slot and pin twice, as in two concatenated tokens. */
export const tokenPositionsMax = 131_072;

const tokenCodec = createCodec<SessionTokenMessage>('quorate.v1.SessionToken');

/** For each slot, the position in its history that a client has already seen. */
export type Positions = ReadonlyMap<Slot, SlotPosition>;

const noPositions: Positions = new Map();

/**
 * Decodes the slot positions in a header's token. If `hashSlot` is given, keeps only that slot and
 * all pins (dedicated slots for a key or prefix), because only the serving replica knows whether
 * the key is pinned. Throws KV_INVALID for a malformed token, and KV_TOKEN_MISMATCH for a token of
 * another cluster.
 */
export function decodeToken(
  header: RequestHeader | null | undefined,
  clusterId: string,
  hashSlot?: Slot,
): Positions {
  const token = header?.token;
  if (token === undefined || token.length === 0) return noPositions;
  const { clusterId: tokenCluster, positions } = decodeTokenMessage(token);
  if (tokenCluster !== clusterId) throw foreignTokenError(tokenCluster, clusterId);
  const found = new Map<Slot, SlotPosition>();
  for (const { slot, epoch, revision, logTimeMs } of positions) {
    if (slot > pinSlotMax || ![epoch, revision, logTimeMs].every(Number.isSafeInteger))
      throw malformedTokenError(`slot ${slot}`);
    if (hashSlot === undefined || slot === hashSlot || slot >= slotCount)
      mergePosition(found, { slot: toSlotOrPin(slot), epoch, revision, logTimeMs });
  }
  return found;
}

/** Remembers the pins of each token, because a batch filters one token many times. */
const pinsByPositions = new WeakMap<Positions, readonly Slot[]>();

/** Returns the positions of some hash slots and of all pins (dedicated slots for a key or prefix). */
export function filterPositions(positions: Positions, hashSlots: readonly Slot[]): Positions {
  if (positions.size === 0 || hashSlots.length === 0) return noPositions;
  const pins = pinsByPositions.get(positions) ?? [...positions.keys()].filter(isPin);
  pinsByPositions.set(positions, pins);
  const found = new Map<Slot, SlotPosition>();
  for (const slot of [...hashSlots, ...pins]) {
    const position = positions.get(slot);
    if (position !== undefined) found.set(slot, position);
  }
  return found;
}

/** Builds the token field of a reply, if the request asked for a token. */
export function buildReplyToken(
  requestHeader: RequestHeader | null | undefined,
  clusterId: string,
  listPositions: () => Iterable<SlotPosition>,
): Pick<ReplyHeader, 'token'> {
  if (requestHeader?.returnToken !== true) return {};
  const positions = new Map<Slot, SlotPosition>();
  for (const position of listPositions()) mergePosition(positions, position);
  return { token: encodeToken(positions.values(), clusterId) };
}

export function encodeToken(positions: Iterable<SlotPosition>, clusterId: string): Uint8Array {
  return tokenCodec.encode({ clusterId, positions: [...positions] });
}

function decodeTokenMessage(token: Uint8Array): SessionTokenMessage {
  const length = findExcessLength.token(token, tokenPositionsMax);
  if (length !== undefined)
    throw overLimitError('number of positions in header.token', length, tokenPositionsMax);
  try {
    return tokenCodec.decode(token);
  } catch (error) {
    throw malformedTokenError(messageOf(error));
  }
}

function malformedTokenError(what: string): KvError {
  return invalid(
    `header.token is not a session token (${what}): send the token of an earlier reply, or none`,
  );
}

function foreignTokenError(tokenCluster: string, clusterId: string): KvError {
  return notAppliedError(
    'KV_TOKEN_MISMATCH',
    `the session token is of cluster '${tokenCluster}', this is cluster '${clusterId}': ` +
      'use that cluster, or start with a new token',
  );
}
