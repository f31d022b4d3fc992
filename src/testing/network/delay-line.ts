/**
 * A delay line, which gives one direction of a TCP connection the latency and bandwidth of a long link.
 *
 * Invariant: bytes keep their order, and the delay does not limit the rate. For example, with a delay
 * of 75 ms, ten chunks that are written together all arrive after 75 ms.
 */
import { Duplex } from 'node:stream';
import { MiB } from '../../runtime/bytes.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { LinkShape } from './network.js';

/** A delayed link buffers this much before it applies backpressure, which allows 5 Gbit/s at 100 ms. */
export const heldBytesMax = 64 * MiB;
/** A sender may run this far ahead of the bandwidth, so that a late timer leaves the link busy. */
const backlogMsMax = 20;

/** One direction of a link. All its connections share its bandwidth. */
export interface Wire extends Omit<LinkShape, 'from' | 'to'> {
  /** The time at which the wire will have sent all bytes that it has accepted. */
  freeAtMs: number;
}

export class DelayLine extends Duplex {
  private readonly clock: Clock;
  private readonly random: () => number;
  private wire: Wire | undefined;
  /** The chunks in transit, oldest first. A null chunk is the end of the stream. */
  private readonly inTransit: { readonly chunk: Buffer | null; dueMs: number }[] = [];
  private heldBytes = 0;
  /** The callback that lets the sender continue, and the earliest time for calling it. */
  private sender: { readonly resume: () => void; dueMs: number } | undefined;
  private isReceiverFull = false;
  private cancelTimer: Cancel | undefined;

  /** `random` returns a number from 0 to 1, from which the jitter of a chunk is drawn. */
  constructor(clock: Clock, random: () => number) {
    super();
    this.clock = clock;
    this.random = random;
  }

  get isDelaying(): boolean {
    return this.wire !== undefined;
  }

  /** Sets the wire for further chunks. Without a wire, the chunks in transit arrive at once too. */
  setWire(wire: Wire | undefined): void {
    this.wire = wire;
    if (wire !== undefined) return;
    for (const each of this.inTransit) each.dueMs = 0;
    if (this.sender !== undefined) this.sender.dueMs = 0;
    this.advance();
  }

  override _write(chunk: Buffer, _encoding: BufferEncoding, done: () => void): void {
    this.transmit(chunk, done);
  }

  override _final(done: () => void): void {
    this.transmit(null, done);
  }

  override _read(): void {
    this.isReceiverFull = false;
    this.advance();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    this.cancelTimer?.();
    done(error);
  }

  private transmit(chunk: Buffer | null, resume: () => void): void {
    const { wire } = this;
    const bytes = chunk?.length ?? 0;
    let dueMs = 0;
    if (wire !== undefined) {
      const startMs = Math.max(wire.freeAtMs, this.clock.monotonicMs());
      wire.freeAtMs = startMs + (bytes * 8) / wire.kilobitsPerSecond;
      dueMs = wire.freeAtMs + wire.delayMs + this.random() * wire.jitterMs;
    }
    this.inTransit.push({ chunk, dueMs });
    this.heldBytes += bytes;
    this.sender = { resume, dueMs: (wire?.freeAtMs ?? 0) - backlogMsMax };
    this.advance();
  }

  /** Delivers the chunks that are due, resumes the sender if it may continue, and sets the next timer. */
  private advance(): void {
    const { inTransit } = this;
    const nowMs = this.clock.monotonicMs();
    while (!this.isReceiverFull && inTransit[0] !== undefined && inTransit[0].dueMs <= nowMs) {
      const { chunk } = inTransit[0];
      inTransit.shift();
      this.heldBytes -= chunk?.length ?? 0;
      this.isReceiverFull = !this.push(chunk);
    }
    this.cancelTimer?.();
    if (this.isReceiverFull || this.destroyed) return;
    const sender = this.heldBytes < heldBytesMax ? this.sender : undefined;
    const mayResume = sender !== undefined && sender.dueMs <= nowMs;
    const resumeMs = mayResume ? Infinity : (sender?.dueMs ?? Infinity);
    const nextMs = Math.min(inTransit[0]?.dueMs ?? Infinity, resumeMs);
    if (nextMs < Infinity)
      this.cancelTimer = this.clock.after(Math.ceil(nextMs - nowMs), () => this.advance());
    if (!mayResume) return;
    this.sender = undefined;
    sender.resume();
  }
}
