/**
 * Starts the nodes of test clusters in warm processes. A host is a child process that runs one node
 * at a time (`node-host.ts`). When its cluster stops, it waits for a node of the next cluster, which
 * then starts at a quarter of the cost. A kill, a pause or SIGTERM reaches the host itself.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { addAllocatorVariables } from '../../../src/config/runtime.js';
import { defaultServerEntryPoint } from '../../../src/testing/local-cluster.js';
import {
  spawnNode,
  type NodeCommand,
  type NodeLauncher,
} from '../../../src/testing/node-processes.js';

export type HostRequest =
  | {
      readonly kind: 'start';
      readonly args: readonly string[];
      /** The environment variables that set options of the server. */
      readonly options: NodeJS.ProcessEnv;
      readonly logFile: string;
    }
  | { readonly kind: 'close' };

const bundleUrl = new URL('../../../src/node/node.bundle.js', import.meta.url);

/**
 * With this flag, V8 optimises only code that is really hot. A test's node ends before the other
 * optimisations would pay. Node.js 22 and later do not have the flag.
 */
const v8Flags = process.versions.node.startsWith('20.') ? ['--interrupt-budget=1500000'] : [];
/** These options concern the whole process, so a node with one of them gets a process of its own. */
const processOptionPattern = /^(--|QUORATE_)(memory.mib|instances|config|unbundled)$/i;
const serverCommand = [process.execPath, ...process.execArgv, defaultServerEntryPoint];

const hosts = new WeakSet<ChildProcess>();
const idleHosts = new Set<ChildProcess>();

/** Separates the variables that set options of Quorate from those that a process may read at its start. */
export function splitVariables(
  env: NodeJS.ProcessEnv,
): Record<'options' | 'others', NodeJS.ProcessEnv> {
  const options: NodeJS.ProcessEnv = {};
  const others: NodeJS.ProcessEnv = {};
  for (const [name, value] of Object.entries(env))
    if (value !== undefined) (name.startsWith('QUORATE_') ? options : others)[name] = value;
  return { options, others };
}

const hostEnvironment = splitVariables(addAllocatorVariables(process.env, 0)).others;

/** A host runs only this build, with this process's Node.js and environment. A mutant has no bundle. */
function fitsHost({ argv, env, detached }: NodeCommand): boolean {
  return (
    !detached &&
    existsSync(bundleUrl) &&
    isDeepStrictEqual(argv.slice(0, serverCommand.length), serverCommand) &&
    isDeepStrictEqual(splitVariables(env).others, hostEnvironment) &&
    ![...argv, ...Object.keys(env)].some((word) => processOptionPattern.test(word))
  );
}

function takeHost(): ChildProcess {
  const program = join(import.meta.dirname, 'node-host.js');
  const [
    host = spawn(process.execPath, [...v8Flags, ...process.execArgv, program], {
      env: hostEnvironment,
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    }),
  ] = idleHosts;
  hosts.add(host);
  idleHosts.delete(host);
  host.ref();
  host.channel?.ref();
  return host;
}

/** A request to a host that has just died is lost. The cluster learns that from the host's exit. */
function send(host: ChildProcess, request: HostRequest): void {
  host.send(request, () => undefined);
}

function keepIdle(host: ChildProcess): void {
  host.removeAllListeners('exit').removeAllListeners('error');
  host.once('exit', () => idleHosts.delete(host));
  // An idle host must not keep the tests' process alive. It exits when that process does.
  host.unref();
  host.channel?.unref();
  idleHosts.add(host);
}

/** Lets the next node begin in a new host. */
export function stopIdleHosts(): void {
  for (const host of idleHosts) host.kill('SIGKILL');
  idleHosts.clear();
}

export const warmHosts: NodeLauncher = {
  launch(command) {
    const { argv, env, logFile } = command;
    if (!fitsHost(command)) {
      const flags = argv[0] === process.execPath ? v8Flags : [];
      return spawnNode({ ...command, argv: argv.toSpliced(1, 0, ...flags) });
    }
    const host = takeHost();
    const args = argv.slice(serverCommand.length);
    send(host, { kind: 'start', args, options: splitVariables(env).options, logFile });
    return host;
  },

  reclaim(child) {
    if (!hosts.has(child)) return undefined;
    send(child, { kind: 'close' });
    return new Promise((resolve) => {
      child.once('message', () => {
        keepIdle(child);
        resolve();
      });
    });
  },
};
