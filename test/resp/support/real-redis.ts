/** Runs redis-server, if it is installed, as the reference for byte-for-byte reply comparisons. */
import { spawn, spawnSync, type ChildProcess } from 'node:child_process';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { RawConnection } from './raw-connection.js';

export const isInstalled = spawnSync('redis-server', ['--version']).status === 0;

/** The servers that `.ci/install` takes from conda-forge, beside Debian's Redis 7.0 on the PATH. */
export type OtherServer = 'redis-6' | 'redis-8' | 'valkey-9';

/**
 * Returns the path of a server's program, or undefined if it is not installed. A test that needs
 * one has "redis-server of conda-forge" in its title, which sets its tier and lets it be skipped.
 */
export function findServer(name: OtherServer): string | undefined {
  const program = name === 'valkey-9' ? 'valkey-server' : 'redis-server';
  const path = join(process.env['CI_PROGRAMS'] ?? '/usr/local', 'servers', name, 'bin', program);
  return existsSync(path) ? path : undefined;
}

export class RealRedis extends RawConnection {
  private readonly process: ChildProcess;
  private readonly directory: string;

  private constructor(process: ChildProcess, directory: string, socket: Socket) {
    super(socket);
    this.process = process;
    this.directory = directory;
  }

  /** Starts redis-server with additional command-line flags, such as a port. */
  static async start(flags: readonly string[] = [], program = 'redis-server'): Promise<RealRedis> {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-real-redis-'));
    const path = join(directory, 'socket');
    // The server gets a relative path, because CLIENT LIST cannot show a path that has a space.
    const options = ['--port', '0', '--unixsocket', 'socket', '--save', '', '--dir', directory];
    const server = spawn(program, [...options, ...flags], {
      stdio: 'ignore',
      cwd: directory,
    });
    for (let tries = 0; tries < 200; tries++) {
      const socket = connect(path);
      const isConnected = await new Promise<boolean>((resolve) => {
        socket.once('connect', () => {
          resolve(true);
        });
        socket.once('error', () => {
          resolve(false);
        });
      });
      if (isConnected) return new RealRedis(server, directory, socket);
      await setTimeout(25);
    }
    server.kill();
    throw new Error('redis-server did not open its socket within 5 s');
  }

  /** The path of the server's socket, for further connections. */
  get path(): string {
    return join(this.directory, 'socket');
  }

  override close(): void {
    super.close();
    this.process.kill();
    rmSync(this.directory, { recursive: true, force: true });
  }
}
