/**
 * The child process of `node-hosts.ts`. It runs one node at a time through the server's own entry
 * point, so signals and fatal errors end it as they end a server.
 *
 * Invariant: nothing of one node reaches the next. Each node evaluates the modules of the bundle again,
 * so it has its own counters, caches and Lua state. It shares only compiled code, the libraries, and the
 * stateless modules of `src/main.ts`. The host cancels the timers of a closed node's clock, and exits if
 * that node has left a socket, or anything that would keep a process alive.
 */
import { closeSync, fstatSync, openSync, readdirSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { runServer } from '../../../src/main.js';
import type { QuorateNode } from '../../../src/node/node.js';
import { systemClock, type Cancel } from '../../../src/runtime/clock.js';
import type { HostRequest } from './node-hosts.js';
import { stopSignals } from '../../../src/runtime/signals.js';

interface NodeModules {
  readonly QuorateNode: typeof QuorateNode;
}

const bundleUrl = new URL('../../../src/node/node.bundle.js', import.meta.url);
/** A host exits after this many nodes, because each leaves some memory behind. */
const nodesMax = 16;
/** The sockets of a closed node need some turns of the event loop to close, but never this many. */
const closingChecksMax = 20;
const closingCheckIntervalMs = 10;
/** An idle host has only the socket to its parent. */
const idleResources = 1;
const serverEvents = [...stopSignals, 'uncaughtException', 'unhandledRejection'];

let node: QuorateNode | undefined;
let closedNodes = 0;
const timers = new Set<Cancel>();

function trackTimer(cancel: Cancel): Cancel {
  timers.add(cancel);
  return () => {
    timers.delete(cancel);
    cancel();
  };
}

/** A server ends its timers by exiting, so a host must know them all. */
function trackTimers(): void {
  const realClock = { ...systemClock };
  systemClock.every = (intervalMs, tick) => trackTimer(realClock.every(intervalMs, tick));
  systemClock.after = (delayMs, fire, options) => {
    const forgetAndFire = (): void => {
      cancel();
      fire();
    };
    const cancel = trackTimer(realClock.after(delayMs, forgetAndFire, options));
    return cancel;
  };
}

function isSocket(descriptor: string): boolean {
  try {
    return fstatSync(Number(descriptor)).isSocket();
  } catch (error) {
    // The listing includes its own descriptor, which is closed by now.
    if ((error as NodeJS.ErrnoException).code === 'EBADF') return false;
    throw error;
  }
}

/** Counts what could still run code. Sockets count even if they do not keep the process alive. */
function countResources(): number {
  const active = process.getActiveResourcesInfo().filter((kind) => kind !== 'PipeWrap');
  return active.length + readdirSync('/dev/fd').filter(isSocket).length;
}

function startNode(args: readonly string[], options: NodeJS.ProcessEnv, logFile: string): void {
  // A new file gets the lowest free descriptor, so the log becomes standard error.
  closeSync(2);
  if (openSync(logFile, 'a') !== 2) throw new Error('the log has not become standard error');
  for (const name of Object.keys(process.env))
    if (name.startsWith('QUORATE_')) Reflect.deleteProperty(process.env, name);
  Object.assign(process.env, options);
  // The server returns only if it has started no node, for example because an option is invalid.
  void runServer(args).then(() => process.exit());
}

/** Closes the node, and reports that this host is idle. If that cannot be proved, the host exits. */
async function closeNode(): Promise<void> {
  if (node === undefined) process.exit();
  await node.close();
  node = undefined;
  if (++closedNodes === nodesMax) process.exit();
  for (let checks = 0; checks < closingChecksMax; checks++) {
    for (const cancel of timers) cancel();
    timers.clear();
    await sleep(closingCheckIntervalMs);
    if (timers.size > 0 || countResources() > idleResources) continue;
    for (const event of serverEvents) process.removeAllListeners(event);
    process.send?.('idle');
    return;
  }
  process.exit();
}

const bundle = (await import(bundleUrl.href)) as NodeModules & { evaluateModules(): NodeModules };
const openFirstNode = bundle.QuorateNode.open.bind(bundle.QuorateNode);
bundle.QuorateNode.open = async (options) => {
  node = await (closedNodes === 0
    ? openFirstNode(options)
    : bundle.evaluateModules().QuorateNode.open(options));
  return node;
};
trackTimers();
process.on('disconnect', () => process.exit());
process.on('message', (request: HostRequest) => {
  if (request.kind === 'start') startNode(request.args, request.options, request.logFile);
  else void closeNode();
});
