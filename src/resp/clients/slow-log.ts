/**
 * The slow log of one node, which keeps its latest slow Redis commands.
 *
 * A command is timed from its start to its reply, which includes the wait for its Raft commit.
 * Entries hold keys and values, so a user without the permission `operate` sees only the entries of
 * that user's own commands.
 */
import type { Socket } from 'node:net';
import type { ConfigParameters } from '../config/config-parameters.js';
import { formatEndpoint } from './client-registry.js';
import type { Login } from './login.js';
import { abbreviateCommand, type ShownCommand } from './command-text.js';

/** An entry keeps as much of a command as in Redis, which is about 4 KiB at most. */
const textLimits = { argumentsMax: 32, argumentBytesMax: 128 };

export interface SlowCommand extends ShownCommand {
  readonly client: { readonly socket: Socket; readonly name: string };
  /** The user that the client had when the command started. */
  readonly user: string | undefined;
  readonly durationMs: number;
  readonly wallMs: number;
}

export interface SlowLogEntry {
  readonly id: number;
  readonly user: string | undefined;
  readonly unixSeconds: number;
  readonly durationUs: number;
  /** The arguments as Latin-1 strings, which unlike slices do not keep the receive buffer alive. */
  readonly words: readonly string[];
  readonly address: string;
  readonly clientName: string;
}

export class SlowLog {
  private readonly parameters: ConfigParameters;
  /** The entries, oldest first. */
  private entries: SlowLogEntry[] = [];
  private nextId = 0;

  constructor(parameters: ConfigParameters) {
    this.parameters = parameters;
  }

  isSlow(durationMs: number): boolean {
    return durationMs >= this.parameters.slowLogThresholdMs;
  }

  add({ command, argv, client, user, durationMs, wallMs }: SlowCommand): void {
    this.entries.push({
      id: this.nextId++,
      user,
      unixSeconds: Math.floor(wallMs / 1000),
      durationUs: Math.round(durationMs * 1000),
      words: abbreviateCommand({ command, argv }, textLimits),
      address: formatEndpoint(client.socket, 'remote'),
      clientName: client.name,
    });
    this.trim();
  }

  /** Returns the entries that the client may see, newest first. */
  list({ login }: { readonly login: Login }): readonly SlowLogEntry[] {
    const isVisible = login.createOwnerFilter();
    this.trim();
    return this.entries.filter(({ user }) => isVisible(user)).reverse();
  }

  reset(): void {
    this.entries = [];
  }

  private trim(): void {
    while (this.entries.length > this.parameters.slowLogLengthMax) this.entries.shift();
  }
}
