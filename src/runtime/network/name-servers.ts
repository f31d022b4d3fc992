/**
 * Asks the servers of resolv.conf, in their order, for the addresses of one complete name.
 *
 * An answer is *clean* if it has addresses, or says "no such name" or "no such record". A failure or
 * silence says nothing about the name. Node.js would not ask the next server after a failure, and
 * would drop a late answer of the previous one, so each server gets a question of its own.
 */
import type { Cancel, Clock } from '../clock.js';
import { askNameServer, type Question, type Reply } from './resolver-thread.js';

/** Some servers ignore questions for IPv6, so those get only this long once IPv4 has settled the matter. */
const ipv6GraceMs = 500;

export interface NameServers {
  readonly hosts: readonly string[];
  readonly port: number;
  /** The next server is asked after one has been silent for this long. */
  readonly timeoutMs: number;
  /** A query ends after this many timeouts for each server. */
  readonly attempts: number;
  readonly types: readonly Question['type'][];
}

export type QueryResult =
  /** The list of addresses is empty if the name has none, or does not exist. */
  | { readonly kind: 'clean'; readonly addresses: readonly string[] }
  | { readonly kind: 'failed'; readonly code: string };

export async function queryAddresses(
  name: string,
  { hosts, port, timeoutMs, attempts, types }: NameServers,
  clock: Clock,
): Promise<QueryResult> {
  const cancels: Cancel[] = [];
  const after = (delayMs: number, fire: () => void): void => {
    cancels.push(clock.after(delayMs, fire, { keepsProcessAlive: false }));
  };
  const replies = new Map<Question['type'], Reply>();
  await new Promise<void>((end) => {
    const ask = (type: Question['type']): void => {
      let [asked, failed] = [0, 0];
      const askNext = (): void => {
        const host = hosts[asked];
        if (host === undefined || replies.has(type)) return;
        const turn = ++asked;
        const passOn = (): void => {
          if (turn === asked) askNext();
        };
        const onReply = (reply: Reply): void => {
          if (replies.has(type)) return;
          if (!isClean(reply) && ++failed < hosts.length) return passOn();
          replies.set(type, reply);
          if (replies.size === types.length) end();
          else if (type === 'A' && isConclusive(reply)) after(ipv6GraceMs, end);
        };
        cancels.push(askNameServer({ name, type, host, port }, onReply));
        after(timeoutMs, passOn);
      };
      askNext();
    };
    after(hosts.length * attempts * timeoutMs, end);
    for (const type of types) ask(type);
  }).finally(() => {
    for (const cancel of cancels) cancel();
  });

  const all = types.map((type) => replies.get(type) ?? { addresses: [], code: 'ETIMEOUT' });
  const addresses = all.flatMap((reply) => reply.addresses);
  const code = all.find((reply) => !isClean(reply))?.code;
  if (code === undefined || addresses.length > 0 || replies.get('A')?.code === 'ENOTFOUND')
    return { kind: 'clean', addresses };
  return { kind: 'failed', code };
}

function isClean({ code }: Reply): boolean {
  return code === undefined || code === 'ENOTFOUND' || code === 'ENODATA';
}

/** "No such name" holds for both address families, whereas "no such record" holds for one. */
function isConclusive({ addresses, code }: Reply): boolean {
  return addresses.length > 0 || code === 'ENOTFOUND';
}
