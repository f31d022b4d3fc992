/**
 * A lossy, synchronous writer of log lines.
 *
 * Invariant: a log that cannot be written never ends the process. For example, while the disk
 * is full, each line is dropped and counted. The first line that fits again is followed by a report
 * of the loss.
 */
import { writeSync } from 'node:fs';
import { messageOf } from './errors.js';

/** A line waits this long for the reader of a full pipe. Further lines do not wait until one fits. */
const pipeWaitMsMax = 1000;
const pipePollMs = 10;
const newline = 0x0a;

export interface LogOutput {
  /** Writes some of the bytes and returns their number, or throws the system's error. */
  write(bytes: Uint8Array): number;
  /** Blocks the thread for the given time. */
  pause(ms: number): void;
}

export interface LogLoss {
  readonly lines: number;
  /** The system's message for the last failed write. */
  readonly reason: string;
}

/** Returns the output that writes to an open file descriptor. */
export function createLogOutput(descriptor: number): LogOutput {
  return {
    write: (bytes) => writeSync(descriptor, bytes),
    pause: (ms) => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms),
  };
}

let droppedLines = 0;

/** Returns the number of lines that all writers of this process have dropped. */
export function countDroppedLogLines(): number {
  return droppedLines;
}

export class LogWriter {
  private readonly output: LogOutput;
  private readonly onResumed: (loss: LogLoss) => void;
  /** The lines that were dropped since the last complete one. */
  private loss: LogLoss | undefined;
  /** Whether the output ends within a line that did not fit. */
  private isLineCut = false;

  /** The writer calls `onResumed` after the first line that it could write after a loss. */
  constructor(output: LogOutput, onResumed: (loss: LogLoss) => void) {
    this.output = output;
    this.onResumed = onResumed;
  }

  write(line: string): void {
    const { loss } = this;
    try {
      this.writeAll(Buffer.from(this.isLineCut ? `\n${line}` : line));
    } catch (error) {
      droppedLines++;
      this.loss = { lines: (loss?.lines ?? 0) + 1, reason: messageOf(error) };
      return;
    }
    this.isLineCut = false;
    this.loss = undefined;
    if (loss !== undefined) this.onResumed(loss);
  }

  private writeAll(bytes: Uint8Array): void {
    let waitLeftMs = this.loss === undefined ? pipeWaitMsMax : 0;
    for (let offset = 0; offset < bytes.length;)
      try {
        offset += this.output.write(bytes.subarray(offset));
        this.isLineCut = bytes[offset - 1] !== newline;
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'EAGAIN' || waitLeftMs <= 0) throw error;
        this.output.pause(pipePollMs);
        waitLeftMs -= pipePollMs;
      }
  }
}
