/** Builds and encodes the events of KV.Watch. */
import { KeyEventKind, type KeyEvent } from '../../proto/coordination-messages.js';
import type { KeyChange } from '../shard/watch/shard-event.js';
import { framePrefixBytes } from '../wire/grpc-frame.js';
import { rpc } from '../wire/rpc.js';
import type { WatchReply } from './watch-types.js';

const noValue = new Uint8Array();
/** The most bytes that an encoded event needs besides its key and value. */
const eventOverheadBytes = 48;

const eventKinds = {
  put: KeyEventKind.PUT,
  delete: KeyEventKind.DELETE,
  expired: KeyEventKind.EXPIRED,
} as const;

export function toKeyEvent(change: KeyChange, keysOnly: boolean): KeyEvent {
  const { kind, key, revision, expiresAtMs, type } = change;
  const kv = { key, value: keysOnly ? noValue : change.value, revision, expiresAtMs };
  return { kind: eventKinds[kind], kv: type === undefined ? kv : { ...kv, type } };
}

export function measureEvent({ kv }: KeyEvent): number {
  return eventOverheadBytes + (kv?.key.length ?? 0) + (kv?.value.length ?? 0);
}

const encodedEvents = new WeakMap<KeyEvent, Uint8Array>();

/**
 * Encodes a reply as pieces of a protobuf message. The concatenation of messages is their union, so
 * an event is encoded once, however many watchers receive it.
 */
export function encodeWatchReply({ events, resumeToken }: WatchReply): readonly Uint8Array[] {
  const pieces = events.map((event) => {
    let bytes = encodedEvents.get(event);
    if (bytes === undefined) {
      bytes = rpc.watch.reply.encode({ events: [event] });
      encodedEvents.set(event, bytes);
    }
    return bytes;
  });
  if (resumeToken !== undefined) pieces.push(rpc.watch.reply.encode({ resumeToken }));
  return pieces;
}

/** Pieces from this size on are sent as they are, so that all watchers share their memory. */
const sharedPieceBytesMin = 4096;

/** Encodes a reply as the chunks of one gRPC message, with its length prefix. */
export function frameWatchReply(reply: WatchReply): readonly Uint8Array[] {
  const pieces = encodeWatchReply(reply);
  const length = pieces.reduce((sum, piece) => sum + piece.length, 0);
  const prefix = Buffer.allocUnsafe(framePrefixBytes);
  prefix[0] = 0;
  prefix.writeUInt32BE(length, 1);
  const chunks = [prefix, ...pieces];
  return length < sharedPieceBytesMin * pieces.length ? [Buffer.concat(chunks)] : chunks;
}
