/**
 * The wire format of Raft messages. Numbers are big-endian, and the decoder rejects 64-bit fields that are
 * not safe integers.
 *
 *   message  = version u8, type u8, group u32, generation u64, from u32, to u32, term u64, body
 *   vote, preVote            lastIndex u64, lastTerm u64, transfer u8
 *   voteReply, preVoteReply  granted u8
 *   append                   prevIndex u64, prevTerm u64, commit u64, count u32, entries
 *   entry                    index u64, term u64, kind u8, length u32, data
 *   appendReply              index u64, rejected u8, hintIndex u64, hintTerm u64
 *   heartbeat                commit u64, round u64, quiet u8                heartbeatReply  round u64
 *   heartbeatReply of a quarantined replica (type 13)  round u64, state u8
 *   snapshot                 index u64, term u64, membership index u64, length u32, membership
 *   timeoutNow               (nothing)
 *   readIndex                length u16, context          readIndexReply  index u64, refused u8, length u16, context
 *
 * A decoded entry aliases the receive buffer if it fills at least half of it. Smaller entries are copied, so
 * that they do not retain the whole buffer while they stay in memory.
 */
import {
  decodeMembership,
  encodeMembership,
  EntryKind,
  groupId,
  replicaId,
  type Entry,
  type Message,
  type MessageType,
  type QuarantineState,
  type SnapshotMeta,
} from '../../raft/index.js';
import { copyIfShared, type ByteReader, type ByteWriter } from '../runtime/bytes.js';
import type { GroupMessage } from './transport.js';
import { messageOf } from '../runtime/errors.js';

const messageFormatVersion = 3;

const typeCodes: Readonly<Record<MessageType, number>> = {
  vote: 1,
  preVote: 2,
  voteReply: 3,
  preVoteReply: 4,
  append: 5,
  appendReply: 6,
  heartbeat: 7,
  heartbeatReply: 8,
  snapshot: 9,
  timeoutNow: 10,
  readIndex: 11,
  readIndexReply: 12,
};
const typeByCode = new Map(
  Object.entries(typeCodes).map(([type, code]) => [code, type as MessageType]),
);
/** A heartbeat reply has this type code if it reports a quarantine. */
const quarantineReplyCode = 13;
/** A quarantine is encoded as its position in this list. */
const quarantineStates: readonly QuarantineState[] = ['held', 'rebuild', 'installing'];
const entryKinds = new Set<number>(Object.values(EntryKind));
/** The minimum size of an encoded entry: index, term, kind and length. */
const entryHeaderBytes = 21;

/** Thrown for bytes that no node of this version would send. The connection is then closed. */
export class MalformedMessage extends Error {
  override readonly name = 'MalformedMessage';
}

/** Runs a decoder on bytes from a peer, and converts any error into MalformedMessage. */
export function decodeOrReject<T>(what: string, read: () => T): T {
  try {
    return read();
  } catch (error) {
    if (error instanceof MalformedMessage) throw error;
    const reason = messageOf(error);
    throw new MalformedMessage(`${what}: ${reason}`, { cause: error });
  }
}

export function encodeMessage(
  writer: ByteWriter,
  { group, generation, message }: GroupMessage,
): void {
  writer.u8(messageFormatVersion);
  const quarantine = message.type === 'heartbeatReply' ? message.quarantine : undefined;
  writer.u8(quarantine === undefined ? typeCodes[message.type] : quarantineReplyCode);
  writer.u32(group);
  writer.u64(generation);
  writer.u32(message.from);
  writer.u32(message.to);
  writer.u64(message.term);
  encodeBody(writer, message);
  if (quarantine !== undefined) writer.u8(quarantineStates.indexOf(quarantine));
}

function encodeBody(writer: ByteWriter, message: Message): void {
  switch (message.type) {
    case 'vote':
    case 'preVote':
      writer.u64(message.lastIndex);
      writer.u64(message.lastTerm);
      writer.bool(message.transfer);
      break;
    case 'voteReply':
    case 'preVoteReply':
      writer.bool(message.granted);
      break;
    case 'append':
      writer.u64(message.prevIndex);
      writer.u64(message.prevTerm);
      writer.u64(message.commit);
      writer.u32(message.entries.length);
      writer.reserve(
        message.entries.reduce((sum, { data }) => sum + entryHeaderBytes + data.length, 0),
      );
      for (const entry of message.entries) encodeEntry(writer, entry);
      break;
    case 'appendReply':
      writer.u64(message.index);
      writer.bool(message.rejected);
      writer.u64(message.hintIndex);
      writer.u64(message.hintTerm);
      break;
    case 'heartbeat':
      writer.u64(message.commit);
      writer.u64(message.round);
      writer.bool(message.quiet);
      break;
    case 'heartbeatReply':
      writer.u64(message.round);
      break;
    case 'snapshot':
      encodeSnapshotMeta(writer, message.snapshot);
      break;
    case 'timeoutNow':
      break;
    case 'readIndex':
      writer.text(message.context);
      break;
    case 'readIndexReply':
      writer.u64(message.index);
      writer.bool(message.refused);
      writer.text(message.context);
      break;
  }
}

function encodeEntry(writer: ByteWriter, { index, term, kind, data }: Entry): void {
  writer.u64(index);
  writer.u64(term);
  writer.u8(kind);
  writer.u32(data.length);
  writer.raw(data);
}

export function encodeSnapshotMeta(
  writer: ByteWriter,
  { index, term, membership }: SnapshotMeta,
): void {
  writer.u64(index);
  writer.u64(term);
  writer.u64(membership.index);
  const encoded = encodeMembership(membership.membership);
  writer.u32(encoded.length);
  writer.raw(encoded);
}

/** Decodes one message. If this throws MalformedMessage, the whole frame must be discarded. */
export function decodeMessage(reader: ByteReader): GroupMessage {
  try {
    return decodeHeaderAndBody(reader);
  } catch (error) {
    if (error instanceof RangeError) throw new MalformedMessage(error.message, { cause: error });
    throw error;
  }
}

function decodeHeaderAndBody(reader: ByteReader): GroupMessage {
  const found = reader.u8();
  if (found !== messageFormatVersion)
    throw new MalformedMessage(
      `message version ${found}, this binary supports ${messageFormatVersion}`,
    );
  const code = reader.u8();
  const type = code === quarantineReplyCode ? 'heartbeatReply' : typeByCode.get(code);
  if (type === undefined) throw new MalformedMessage(`message type ${code}`);
  const [group, generation] = [groupId(reader.u32()), reader.u64()];
  const header = { from: replicaId(reader.u32()), to: replicaId(reader.u32()), term: reader.u64() };
  if (code === quarantineReplyCode)
    return { group, generation, message: decodeQuarantineReply(reader, header) };
  return { group, generation, message: decodeBody(reader, type, header) };
}

type MessageHeader = Pick<Message, 'from' | 'to' | 'term'>;

function decodeQuarantineReply(reader: ByteReader, header: MessageHeader): Message {
  const [round, code] = [reader.u64(), reader.u8()];
  const quarantine = quarantineStates[code];
  if (quarantine === undefined) throw new MalformedMessage(`quarantine state ${code}`);
  return { type: 'heartbeatReply', ...header, round, quarantine };
}

function decodeBody(
  reader: ByteReader,
  type: MessageType,
  { from, to, term }: MessageHeader,
): Message {
  switch (type) {
    case 'vote':
    case 'preVote':
      return {
        type,
        from,
        to,
        term,
        lastIndex: reader.u64(),
        lastTerm: reader.u64(),
        transfer: reader.bool(),
      };
    case 'voteReply':
    case 'preVoteReply':
      return { type, from, to, term, granted: reader.bool() };
    case 'append': {
      const [prevIndex, prevTerm, commit] = [reader.u64(), reader.u64(), reader.u64()];
      return { type, from, to, term, prevIndex, prevTerm, commit, entries: decodeEntries(reader) };
    }
    case 'appendReply':
      return {
        type,
        from,
        to,
        term,
        index: reader.u64(),
        rejected: reader.bool(),
        hintIndex: reader.u64(),
        hintTerm: reader.u64(),
      };
    case 'heartbeat':
      return {
        type,
        from,
        to,
        term,
        commit: reader.u64(),
        round: reader.u64(),
        quiet: reader.bool(),
      };
    case 'heartbeatReply':
      return { type, from, to, term, round: reader.u64() };
    case 'snapshot':
      return { type, from, to, term, snapshot: decodeSnapshotMeta(reader) };
    case 'timeoutNow':
      return { type, from, to, term, reserved: 0 };
    case 'readIndex':
      return { type, from, to, term, context: reader.text() };
    case 'readIndexReply': {
      const [index, refused] = [reader.u64(), reader.bool()];
      return { type, from, to, term, context: reader.text(), index, refused };
    }
  }
}

function decodeEntries(reader: ByteReader): readonly Entry[] {
  const count = reader.u32();
  // Reject an impossible count before allocating memory for it.
  if (count * entryHeaderBytes > reader.remaining)
    throw new MalformedMessage(`${count} entries in ${reader.remaining} bytes`);
  const entries: Entry[] = [];
  for (let n = 0; n < count; n++) {
    const [index, term, kind] = [reader.u64(), reader.u64(), reader.u8()];
    if (!entryKinds.has(kind)) throw new MalformedMessage(`entry kind ${kind}`);
    // The cast is safe, because the kind was just checked.
    entries.push({
      index,
      term,
      kind: kind as EntryKind,
      data: copyIfShared(reader.lengthPrefixed()),
    });
  }
  return entries;
}

export function decodeSnapshotMeta(reader: ByteReader): SnapshotMeta {
  const [index, term, membershipIndex] = [reader.u64(), reader.u64(), reader.u64()];
  const membership = decodeMembership(reader.raw(reader.u32()));
  return { index, term, membership: { index: membershipIndex, membership } };
}
