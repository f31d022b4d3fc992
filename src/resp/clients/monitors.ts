/**
 * The connections of one node that have sent MONITOR. Each gets a line for every command that the
 * node accepts from another client, such as `1700000000.123000 [0 10.0.0.7:50312] "GET" "city"`.
 *
 * A line is formatted once for all monitors. It is delivered like a pub/sub message, so a monitor
 * that does not read is disconnected, and never delays a command.
 */
import { KiB } from '../../runtime/bytes.js';
import { abbreviateCommand, escapeByte, type ShownCommand } from './command-text.js';

export interface Monitor {
  readonly id: number;
  pushMonitorLine(line: Buffer): void;
}

interface MonitoredCommand extends ShownCommand {
  readonly clientId: number;
  readonly address: string;
  readonly database: number;
  readonly wallMs: number;
}

/** This limit and those of a line bound the work that monitoring adds to one command. */
export const monitorsMax = 32;
/** A line shows at most this many arguments of its command. */
const lineArgumentsMax = 256;
/** The arguments of a line get equal shares of this size, and longer ones are truncated. */
const lineBytesMax = 32 * KiB;

export class Monitors {
  private readonly monitorsById = new Map<number, Monitor>();

  get isEmpty(): boolean {
    return this.monitorsById.size === 0;
  }

  has(id: number): boolean {
    return this.monitorsById.has(id);
  }

  /** Returns false, and adds nothing, if the node is at its limit of monitors. */
  add(monitor: Monitor): boolean {
    if (this.monitorsById.size < monitorsMax) this.monitorsById.set(monitor.id, monitor);
    return this.has(monitor.id);
  }

  remove(id: number): void {
    this.monitorsById.delete(id);
  }

  showCommand(shown: MonitoredCommand): void {
    const line = encodeLine(shown);
    for (const monitor of this.monitorsById.values())
      if (monitor.id !== shown.clientId) monitor.pushMonitorLine(line);
  }
}

function encodeLine(shown: MonitoredCommand): Buffer {
  const { argv, wallMs, database, address } = shown;
  const argumentBytesMax = Math.floor(lineBytesMax / Math.min(argv.length, lineArgumentsMax));
  const words = abbreviateCommand(shown, { argumentsMax: lineArgumentsMax, argumentBytesMax });
  const text = words.map(quoteArgument).join(' ');
  return Buffer.from(`+${(wallMs / 1000).toFixed(6)} [${database} ${address}] ${text}\r\n`);
}

const namedEscapes: Readonly<Record<string, string>> = {
  '"': '\\"',
  '\\': '\\\\',
  '\n': '\\n',
  '\r': '\\r',
  '\t': '\\t',
  '\b': '\\b',
  '\x07': '\\a',
};

/** Quotes an argument as redis-cli does, so that no value can end its line or forge another. */
function quoteArgument(text: string): string {
  return `"${text.replace(/["\\]|[^ -~]/g, (byte) => namedEscapes[byte] ?? escapeByte(byte))}"`;
}
