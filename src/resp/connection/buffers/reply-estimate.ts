/**
 * Predicts the size of a connection's replies, so that memory can be reserved before its commands
 * start. As in TCP's slow start, earlier replies are trusted only for twice as many keys as the
 * connection has had in flight. For example, a client that has sent single GETs and now pipelines 32
 * is expected to read 30 large values.
 */
import { KiB, MiB } from '../../../runtime/bytes.js';
import type { Command } from '../../definition/command.js';
import type { Argv } from '../../protocol/arguments.js';

/** The assumed size of a value about which nothing is known. */
export const unknownValueBytes = 256 * KiB;
/** A command with thousands of keys rarely reads large values. */
const unknownReplyBytesMax = 8 * MiB;
/** The estimate rises at once to the average of replies that end together, and falls by this factor with each smaller reply. */
const decayFactor = 7 / 8;

/** Returns the number of values that a command's reply may hold, which is 0 for SET or PING. */
export function countReplyValues(command: Command, argv: Argv, keyCount: number): number {
  if (keyCount === 0) return command.flags.includes('fast') ? 0 : 1;
  const hasRevealingOption = argv.length > (command.revealingOptionsIndex ?? Infinity);
  return command.permission === 'write' && !hasRevealingOption ? 0 : keyCount;
}

export class ReplyEstimate {
  /** The size of one value in the latest replies. */
  valueBytes = 0;
  private valuesInFlight = 0;
  private trustedValues = 0;

  /** Returns the expected size of this many more values. */
  predict(values: number): number {
    const unknown = Math.min(values, this.valuesInFlight + values - this.trustedValues);
    const unknownBytes = Math.min(unknown * unknownValueBytes, unknownReplyBytesMax);
    return Math.max(values * this.valueBytes, unknownBytes);
  }

  begin(values: number): void {
    this.valuesInFlight += values;
  }

  /** Learns from `replies` replies, which hold `values` values in `replyBytes` bytes. */
  end(replies: number, values: number, replyBytes: number): void {
    if (values === 0) return;
    this.trustedValues = Math.max(this.trustedValues, 2 * this.valuesInFlight);
    this.valuesInFlight -= values;
    const decayedBytes = this.valueBytes * decayFactor ** replies;
    this.valueBytes = Math.floor(Math.max(replyBytes / values, decayedBytes));
  }
}
