/**
 * Looks up host names for outgoing connections. A slow or dead name affects only the connections to
 * that name, and a pending lookup does not keep the process alive.
 *
 * Every connection looks its name up again, or joins the lookup that is in flight, and a prompt
 * answer always wins. Only while a lookup is slow does a connection to a node get the previous
 * answer, as in "serve-stale" (RFC 8767). A lookup outlives the connection that started it, so an
 * answer that takes 6 s is too late for an attempt with a limit of 3 s, but serves the next one.
 */
import { isIP, type LookupFunction } from 'node:net';
import { messageOf } from '../errors.js';
import { promptMsMax, realSystem, resolveName, type ResolverSystem } from './resolver.js';

/** Nodes can redirect a client to any name. Beyond this many, the least recently used is forgotten. */
const namesMax = 1024;

interface PendingLookup {
  readonly answer: Promise<readonly string[]>;
  /** This promise resolves once the lookup is slow, and never if it ends promptly. */
  readonly slow: Promise<void>;
}

interface NameState {
  pending?: PendingLookup | undefined;
  lastAnswer?: readonly string[] | undefined;
  problem?: string | undefined;
}

export class NameLookups {
  private readonly names = new Map<string, NameState>();
  private readonly system: ResolverSystem;

  constructor(system: ResolverSystem) {
    this.system = system;
  }

  /** Waits for the answer to a lookup, however slow it is. */
  findCurrent(host: string): Promise<readonly string[]> {
    return this.joinLookup(host).pending.answer;
  }

  /** Works like `findCurrent`, but returns the previous answer, if any, once the lookup is slow. */
  findCurrentOrLast(host: string): Promise<readonly string[]> {
    const { state, pending } = this.joinLookup(host);
    const lastAnswer = pending.slow.then(() => state.lastAnswer ?? pending.answer);
    return Promise.race([pending.answer, lastAnswer]);
  }

  findProblem(host: string): string | undefined {
    return this.names.get(host.toLowerCase())?.problem;
  }

  forget(host: string): void {
    const state = this.names.get(host.toLowerCase());
    if (state !== undefined) state.lastAnswer = undefined;
  }

  private joinLookup(host: string): { state: NameState; pending: PendingLookup } {
    const name = host.toLowerCase();
    const state = this.names.get(name) ?? {};
    this.names.delete(name);
    const [oldest] = this.names.keys();
    if (oldest !== undefined && this.names.size >= namesMax) this.names.delete(oldest);
    this.names.set(name, state);
    return { state, pending: (state.pending ??= this.startLookup(name, state)) };
  }

  private startLookup(name: string, state: NameState): PendingLookup {
    let cancelTimer = (): void => undefined;
    const slow = new Promise<void>((resolve) => {
      const onSlow = (): void => {
        state.problem ??= `the lookup of ${name} has had no answer for over ${promptMsMax} ms`;
        resolve();
      };
      cancelTimer = this.system.clock.after(promptMsMax, onSlow, { keepsProcessAlive: false });
    });
    const lookUp = async (): Promise<readonly string[]> => {
      try {
        state.lastAnswer = await resolveName(name, this.system);
        state.problem = undefined;
        return state.lastAnswer;
      } catch (error) {
        // The address of a name that no longer exists may already belong to another machine.
        if ((error as NodeJS.ErrnoException).code === 'ENOTFOUND') state.lastAnswer = undefined;
        state.problem = messageOf(error);
        throw error;
      } finally {
        cancelTimer();
        state.pending = undefined;
      }
    };
    return { answer: lookUp(), slow };
  }
}

const lookups = new NameLookups(realSystem);

/**
 * The `lookup` option of a socket that connects to a node. It may offer an outdated address, so the
 * caller must check who answers.
 */
export const lookupNode = createLookupOption((host) => lookups.findCurrentOrLast(host));

/** The `lookup` option of a socket whose other end cannot be identified, such as a Redis server. */
export const lookupServer = createLookupOption((host) => lookups.findCurrent(host));

/**
 * Returns why the latest lookup of a host has failed, or that it is overdue. Only a new connection
 * starts a lookup, so the result says nothing about a host that is connected.
 */
export function findLookupProblem(host: string): string | undefined {
  return lookups.findProblem(host);
}

/** Makes connections to a host wait for a new answer. Call it when the wrong node has answered. */
export function forgetAddress(host: string): void {
  lookups.forget(host);
}

function createLookupOption(find: (host: string) => Promise<readonly string[]>): LookupFunction {
  return (host, { all }, callback) => {
    // The callback runs outside the promise, so that its exceptions do not become rejections.
    find(host).then(
      (found) => {
        const addresses = selectUsable(found).map((address) => ({
          address,
          family: isIP(address),
        }));
        if (all === true) process.nextTick(callback, null, addresses);
        else process.nextTick(callback, null, addresses[0]?.address, addresses[0]?.family);
      },
      (error: unknown) => process.nextTick(callback, error),
    );
  };
}

/**
 * Leaves out the address family that this machine lacks, as AI_ADDRCONFIG does. Node.js would
 * otherwise give up a working connection after 250 ms, to try an address that it cannot reach.
 */
function selectUsable(addresses: readonly string[]): readonly string[] {
  if (new Set(addresses.map(isIP)).size === 1) return addresses;
  const families = realSystem.listFamilies();
  const usable = addresses.filter((address) => families.includes(isIP(address)));
  return usable.length > 0 ? usable : addresses;
}
