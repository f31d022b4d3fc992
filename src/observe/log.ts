/** Structured logging: one JSON object per line on standard error, with the node id as a field. */
import { pino, type Logger } from 'pino';
import type { Clock } from '../runtime/clock.js';
import { TokenBucket, type Rate } from '../runtime/token-bucket.js';
import { createLogOutput, LogWriter } from '../runtime/log-writer.js';

export type LogLevel = 'debug' | 'info' | 'warn' | 'error' | 'silent';

/** Writes one log line with structured `fields` and a human-readable `message`. */
export type Log = (
  level: Exclude<LogLevel, 'silent'>,
  fields: Readonly<Record<string, unknown>>,
  message: string,
) => void;

/**
 * Opens a logger on standard error. It writes synchronously, so that the last line before an exit
 * is not lost. It drops the lines that it cannot write.
 */
export function openLog(options: {
  readonly level: LogLevel;
  /** Returns this node's id, or 0 until the cluster has assigned one. Called for every log line. */
  readonly node: () => number;
}): Log {
  const writer = new LogWriter(createLogOutput(2), (loss) => {
    logger.warn(loss, 'the log could not be written, so lines were dropped');
  });
  const logger: Logger = pino(
    { level: options.level, base: {}, mixin: () => ({ node: options.node() }) },
    writer,
  );
  return (level, fields, message) => {
    logger[level](fields, message);
  };
}

/** Returns a logger that drops the lines beyond `rate`, so that a repeated event cannot fill the disk. */
export function limitLogRate(log: Log, clock: Pick<Clock, 'monotonicMs'>, rate: Rate): Log {
  const lines = new TokenBucket(clock, rate);
  return (level, fields, message) => {
    if (lines.tryTake()) log(level, fields, message);
  };
}

/** A logger that discards everything, for tests and tools. */
export const silentLog: Log = () => undefined;
