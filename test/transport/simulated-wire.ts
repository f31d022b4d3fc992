/**
 * Varies how messages and snapshots cross a simulated network, in the ways in which they vary over TCP.
 * The in-memory transport and the transport of the node simulator share it.
 */
import { ByteReader } from '../../src/runtime/bytes.js';
import { FrameKind, FrameParser, FrameWriter } from '../../src/transport/frame.js';
import { decodeMessage, encodeMessage } from '../../src/transport/message-codec.js';
import { SnapshotInterrupted, type GroupMessage } from '../../src/transport/transport.js';
import type { SimRandom } from '../sim/random.js';

/** The share of event-loop ticks in which a connection is congested. */
const congestedShare = 0.1;
/** Received bytes begin at an offset of up to this many bytes within their buffer. */
const offsetMax = 7;

export class SimulatedWire {
  private readonly random: SimRandom;

  constructor(random: SimRandom) {
    this.random = random;
  }

  /**
   * Encodes the messages of one tick for one peer. If the connection becomes congested, the remaining
   * appends follow in a frame of their own, so that the other messages overtake them.
   */
  encodeFrames(messages: readonly GroupMessage[]): readonly Buffer[] {
    const { random } = this;
    const congestedFrom = random.chance(congestedShare)
      ? random.integer(0, messages.length - 1)
      : Infinity;
    const waits = ({ message }: GroupMessage, n: number): boolean =>
      n >= congestedFrom && message.type === 'append';
    return [messages.filter((each, n) => !waits(each, n)), messages.filter(waits)]
      .filter((batch) => batch.length > 0)
      .map(encodeMessages);
  }

  /** Returns the body of a frame that arrives in two pieces, which are cut anywhere. */
  receiveFrame(frame: Buffer): Buffer {
    const cut = this.random.chance(0.5) ? this.random.integer(0, frame.length) : 0;
    const parser = new FrameParser();
    const bodies: Buffer[] = [];
    for (const piece of [frame.subarray(0, cut), frame.subarray(cut)])
      parser.push(this.copyUnaligned(piece), ({ body }) => bodies.push(body));
    const [body] = bodies;
    if (body === undefined || bodies.length > 1) throw new Error('the bytes are not one frame');
    return body;
  }

  receiveMessages(frame: Buffer): readonly GroupMessage[] {
    const reader = new ByteReader(this.receiveFrame(frame));
    const messages: GroupMessage[] = [];
    while (reader.remaining > 0) messages.push(decodeMessage(reader));
    return messages;
  }

  /**
   * Yields copies of a snapshot's chunks, without the empty ones. An error of the sender's source goes
   * to `onSenderError`, and the receiver only sees the connection break.
   */
  async *relayChunks(
    chunks: AsyncIterable<Uint8Array>,
    onSenderError: (error: unknown) => void,
  ): AsyncGenerator<Uint8Array> {
    try {
      for await (const chunk of chunks) if (chunk.length > 0) yield this.copyUnaligned(chunk);
    } catch (error) {
      onSenderError(error);
      throw new SnapshotInterrupted('the connection broke');
    }
  }

  /** Copies bytes into the middle of a larger buffer, as they lie in the buffer of a socket read. */
  private copyUnaligned(bytes: Uint8Array): Buffer {
    const offset = this.random.integer(0, offsetMax);
    const buffer = Buffer.alloc(offset + bytes.length + 1, 0xee);
    buffer.set(bytes, offset);
    return buffer.subarray(offset, offset + bytes.length);
  }
}

function encodeMessages(messages: readonly GroupMessage[]): Buffer {
  const frame = new FrameWriter();
  frame.begin(FrameKind.messages);
  for (const message of messages) encodeMessage(frame.payload, message);
  return frame.end();
}
