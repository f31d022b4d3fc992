/**
 * Sends one snapshot to a peer on a dedicated connection: hello, header, chunks with backpressure, and an
 * empty chunk that marks the end. The receiver then replies with the result.
 */
import type { Socket } from 'node:net';
import { onceConnected } from '../auth/dial.js';
import { ByteReader, ByteWriter } from '../runtime/bytes.js';
import {
  FrameKind,
  FrameParser,
  encodeFrame,
  encodeSnapshotChunkHead,
  smallFrameBytesMax,
  type Frame,
} from './frame.js';
import { helloReplyCodec, validateHelloReply } from './handshake.js';
import { encodeSnapshotMeta, decodeOrReject } from './message-codec.js';
import { encodeHelloFrame, type OutgoingOptions } from './outgoing-connection.js';
import type { SnapshotHeader } from './transport.js';

export interface SnapshotResult {
  readonly ok: boolean;
  readonly reason: string;
}

export type SenderOptions = Pick<
  OutgoingOptions,
  | 'own'
  | 'processId'
  | 'node'
  | 'address'
  | 'dial'
  | 'clock'
  | 'registry'
  | 'cluster'
  | 'levelMin'
  | 'limits'
>;

export class SnapshotSender {
  private readonly socket: Socket;
  private readonly parser = new FrameParser(smallFrameBytesMax);
  private readonly options: SenderOptions;
  private settleResult: (result: SnapshotResult) => void = () => undefined;
  /** Resolves with the receiver's result, or with a failure when the connection ends. */
  readonly result: Promise<SnapshotResult>;
  private ended = false;
  private resolveHandshake: () => void = () => undefined;
  private readonly handshake: Promise<void>;
  private onDrain: () => void = () => undefined;

  constructor(options: SenderOptions) {
    this.options = options;
    this.result = new Promise((resolve) => {
      this.settleResult = (result) => {
        this.ended = true;
        this.resolveHandshake();
        this.onDrain();
        resolve(result);
      };
    });
    this.handshake = new Promise((resolve) => {
      this.resolveHandshake = resolve;
    });
    this.socket = options.dial(options.address());
    const { snapshotStallMsMax } = options.limits;
    this.socket.setTimeout(snapshotStallMsMax, () => {
      this.socket.destroy(new Error(`no progress for ${snapshotStallMsMax} ms`));
    });
    this.socket.on('drain', () => {
      this.onDrain();
    });
    onceConnected(this.socket, () => {
      this.socket.write(encodeHelloFrame(options, 'snapshot'));
    });
    this.socket.on('data', (chunk) => {
      this.onData(chunk);
    });
    this.socket.on('error', (error) => {
      this.settleResult({ ok: false, reason: error.message });
    });
    this.socket.on('close', () => {
      this.settleResult({ ok: false, reason: 'the connection broke' });
    });
  }

  async send(header: SnapshotHeader, chunks: AsyncIterable<Uint8Array>): Promise<SnapshotResult> {
    try {
      await this.handshake;
      if (this.ended) return await this.result;
      this.socket.write(encodeHeaderFrame(header));
      for await (const chunk of chunks) {
        // The receiver may have replied, or the connection closed, while the chunk was being read.
        if (this.ended) break;
        // Skip empty chunks, because an empty chunk marks the end of the snapshot.
        if (chunk.length === 0) continue;
        if (!this.writeChunk(chunk)) await this.waitForDrain();
      }
      if (!this.ended) this.socket.write(encodeFrame(FrameKind.snapshotChunk, new Uint8Array()));
      return await this.result;
    } finally {
      this.socket.destroy();
    }
  }

  abort(): void {
    this.socket.destroy();
  }

  /** Returns false if the socket's buffer is full. */
  private writeChunk(chunk: Uint8Array): boolean {
    this.socket.cork();
    this.socket.write(encodeSnapshotChunkHead(chunk));
    const hasRoom = this.socket.write(chunk);
    this.socket.uncork();
    return hasRoom;
  }

  private waitForDrain(): Promise<void> {
    return new Promise((resolve) => {
      this.onDrain = resolve;
      // If the transfer has already ended, no drain event will follow.
      if (this.ended) resolve();
    });
  }

  private onData(chunk: Buffer): void {
    try {
      this.parser.push(chunk, (frame) => {
        this.onFrame(frame);
      });
    } catch (error) {
      this.settleResult({ ok: false, reason: String(error) });
    }
  }

  private onFrame({ kind, body }: Frame): void {
    if (kind === FrameKind.hello) {
      const reply = decodeOrReject('hello reply', () => helloReplyCodec.decode(body));
      const rejection = validateHelloReply(reply, this.options.node, this.options);
      if (rejection === undefined) this.resolveHandshake();
      else this.settleResult({ ok: false, reason: `${rejection.code}: ${rejection.message}` });
    } else if (kind === FrameKind.verdict) {
      const reader = new ByteReader(body);
      this.settleResult(
        decodeOrReject('verdict', () => ({ ok: reader.bool(), reason: reader.text() })),
      );
    }
  }
}

function encodeHeaderFrame({
  group,
  generation,
  from,
  to,
  term,
  snapshot,
}: SnapshotHeader): Buffer {
  const writer = new ByteWriter();
  writer.u32(group);
  writer.u64(generation);
  writer.u32(from);
  writer.u32(to);
  writer.u64(term);
  encodeSnapshotMeta(writer, snapshot);
  return encodeFrame(FrameKind.snapshotHead, writer.view());
}
