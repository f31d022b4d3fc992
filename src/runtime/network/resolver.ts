/**
 * A stub resolver, which finds the addresses of a name as the C library does: in the hosts file, and
 * then in DNS with the search list of resolv.conf. The search goes on only after a clean denial. If
 * `db.staging.example` gets no answer, `db` must not become `db.example`, which is another cluster.
 *
 * The system resolver (`getaddrinfo`) runs in two threads and cannot be cancelled, so two names that
 * get no answer would block all others. It is therefore asked only after the name servers have
 * promptly denied the name, or on a system without resolv.conf.
 */
import { execFile } from 'node:child_process';
import dns from 'node:dns';
import { readFileSync } from 'node:fs';
import { isIP, Socket } from 'node:net';
import { hostname, networkInterfaces } from 'node:os';
import { processClock, type Clock } from '../clock.js';
import { queryAddresses, type NameServers } from './name-servers.js';

/** A query or a lookup is slow once it has taken this long. */
export const promptMsMax = 1000;
/** The program `getent` is stopped after this long. */
const getentMsMax = 10_000;
/** The C library uses only this many of the servers in resolv.conf. */
const nameServersMax = 3;
const linkLocalPattern = /^(fe80:|169\.254\.)/;
const dnsNamePattern = /^(?=.{1,253}$)[\w-]{1,63}(\.[\w-]{1,63})*$/;

/** The resolver reaches the machine only through this interface, which tests replace. */
export interface ResolverSystem {
  readonly clock: Clock;
  readonly nameServerPort: number;
  readonly environment: Readonly<Record<string, string | undefined>>;
  /** Returns the text of a file in /etc, or undefined if the system does not use that file. */
  readonly readFile: (name: 'hosts' | 'resolv.conf' | 'nsswitch.conf') => string | undefined;
  /** Asks the system resolver in a thread of this process. Rejects if it finds no address. */
  readonly askInThread: (name: string) => Promise<readonly string[]>;
  /** Asks these modules of nsswitch.conf in a child process. The list is empty if they find no address. */
  readonly askInChild: (name: string, modules: readonly string[]) => Promise<readonly string[]>;
  /** Lists the IP versions with which this machine can reach others, or both if it knows of none. */
  readonly listFamilies: () => readonly number[];
}

export const realSystem: ResolverSystem = {
  clock: processClock,
  nameServerPort: 53,
  environment: process.env,
  readFile(name) {
    // macOS has these files too, but its resolver takes its settings from elsewhere.
    if (process.platform !== 'linux') return undefined;
    // The permission model of Node.js may forbid the thread in which the name servers are asked.
    if ('permission' in process && !process.permission.has('worker')) return undefined;
    try {
      return readFileSync(`/etc/${name}`, 'utf8');
    } catch {
      // The system resolver has its own defaults for a file that is missing or forbidden.
      return undefined;
    }
  },
  askInThread: async (name) =>
    (await dns.promises.lookup(name, { all: true })).map(({ address }) => address),
  askInChild: (name, modules) =>
    new Promise((resolve) => {
      // A `getent` that is missing, fails or finds nothing prints no address.
      const args = ['-s', `hosts:${modules.join(' ')}`, 'ahosts', '--', name];
      const child = execFile('getent', args, (_, output) => {
        cancel();
        const words = splitLines(output).map(([first = '']) => first);
        resolve([...new Set(words.filter((word) => isIP(word) !== 0))]);
      });
      const cancel = processClock.after(getentMsMax, () => child.kill(), {
        keepsProcessAlive: false,
      });
      child.unref();
      for (const pipe of child.stdio) if (pipe instanceof Socket) pipe.unref();
    }),
  listFamilies() {
    try {
      const families = Object.values(networkInterfaces())
        .flatMap((each) => each ?? [])
        .filter(({ internal, address }) => !internal && !linkLocalPattern.test(address))
        .map(({ address }) => isIP(address));
      return families.length > 0 ? families : [4, 6];
    } catch {
      // A sandbox may forbid listing the interfaces, and then both families are worth trying.
      return [4, 6];
    }
  },
};

/**
 * Returns at least one address of a lower-case name. Rejects with the code ENOTFOUND if the name
 * does not exist, and with EAI_AGAIN if the name servers do not tell.
 */
export async function resolveName(
  name: string,
  system: ResolverSystem,
): Promise<readonly string[]> {
  const [hosts, resolvConf] = [system.readFile('hosts'), system.readFile('resolv.conf')];
  const bareName = name.replace(/\.$/, '');
  const listed = findInHosts(hosts ?? '', bareName);
  if (listed.length > 0) return listed;
  if (resolvConf === undefined || !dnsNamePattern.test(bareName)) return system.askInThread(name);

  const settings = parseResolvConf(resolvConf, system);
  const search = searchDns(name, settings, system);
  const modules = listNameModules(system.readFile('nsswitch.conf') ?? '');
  if (modules.length === 0) return search;
  // A module such as mDNS may know the name, and must not depend on the health of the name servers.
  return new Promise((resolve, reject) => {
    let childAnswer: Promise<unknown> | undefined;
    const askChild = (): Promise<unknown> =>
      (childAnswer ??= system.askInChild(name, modules).then((found) => {
        if (found.length > 0) resolve(found);
      }, reject));
    const cancel = system.clock.after(promptMsMax, () => void askChild(), {
      keepsProcessAlive: false,
    });
    search.finally(cancel).then(resolve, async (error: NodeJS.ErrnoException) => {
      await (error.code === 'ENOTFOUND' ? childAnswer : askChild());
      reject(error);
    });
  });
}

async function searchDns(
  name: string,
  settings: ResolvConf,
  { clock, askInThread }: ResolverSystem,
): Promise<readonly string[]> {
  const createError = (code: string, problem: string): Error => {
    const message = `the name server (${settings.servers.hosts.join(', ')}) ${problem}`;
    return Object.assign(new Error(message), { code });
  };
  const candidates = listCandidates(name, settings);
  let isPrompt = true;
  for (const candidate of candidates) {
    const startMs = clock.monotonicMs();
    const result = await queryAddresses(candidate, settings.servers, clock);
    if (result.kind === 'failed') {
      const advice =
        candidate === candidates.at(-1)
          ? ''
          : `: if ${name} means a name in another domain, write that in full, with a final dot`;
      throw createError('EAI_AGAIN', `gave no answer for ${candidate} (${result.code})${advice}`);
    }
    if (result.addresses.length > 0) return result.addresses;
    isPrompt &&= clock.monotonicMs() - startMs < promptMsMax;
  }
  if (isPrompt) return askInThread(name);
  throw createError('ENOTFOUND', `does not know ${name}`);
}

/** Splits a configuration file into the words of each line, without comments. */
function splitLines(text: string): string[][] {
  return text.split('\n').map((line) => line.replace(/[#;].*/, '').match(/\S+/g) ?? []);
}

function findInHosts(hosts: string, name: string): string[] {
  // A hosts file that blocks advertising has many thousands of lines, so only matching ones are split.
  const lines = hosts.split('\n').filter((line) => line.toLowerCase().includes(name));
  const found = splitLines(lines.join('\n')).flatMap(([address = '', ...names]) =>
    isIP(address) !== 0 && names.some((each) => each.toLowerCase() === name) ? [address] : [],
  );
  return [...new Set(found)];
}

/**
 * Lists the sources of host names in nsswitch.conf besides the hosts file and DNS. `resolve` is the DNS
 * client of systemd, which, like `dns`, may go on to the next search domain after a failure.
 */
function listNameModules(nsswitchConf: string): string[] {
  const lines = splitLines(nsswitchConf.replace(/\[.*?\]/g, ' '));
  const sources = lines.find(([database]) => database === 'hosts:')?.slice(1) ?? [];
  return sources.filter((source) => !['files', 'dns', 'resolve'].includes(source));
}

interface ResolvConf {
  readonly servers: NameServers;
  readonly searchDomains: readonly string[];
  /** A name with at least this many dots is tried as it is before the search domains are added. */
  readonly ndots: number;
}

/** Follows resolv.conf(5), including its defaults and its two environment variables. */
function parseResolvConf(text: string, system: ResolverSystem): ResolvConf {
  const { LOCALDOMAIN: domains, RES_OPTIONS: extraOptions = '' } = system.environment;
  const overrides = `options ${extraOptions}\n${domains === undefined ? '' : `search ${domains}`}`;
  const hosts: string[] = [];
  const options = new Map<string, number>();
  let searchDomains = [hostname().split('.').slice(1).join('.')];
  for (const [keyword, ...values] of splitLines(`${text}\n${overrides}`)) {
    if (keyword === 'nameserver') hosts.push(...values.slice(0, 1).filter(isIP));
    else if (keyword === 'search' || keyword === 'domain') searchDomains = values;
    else if (keyword === 'options')
      for (const [, option = '', value] of values.join(' ').matchAll(/([\w-]+)(?::(\d+))?/g))
        options.set(option, Number(value ?? 1));
  }
  const families = options.has('no-aaaa') ? [4] : system.listFamilies();
  const servers = {
    hosts: hosts.length > 0 ? hosts.slice(0, nameServersMax) : ['127.0.0.1'],
    port: system.nameServerPort,
    timeoutMs: Math.min(Math.max(options.get('timeout') ?? 5, 1), 30) * 1000,
    attempts: Math.min(Math.max(options.get('attempts') ?? 2, 1), 5),
    types: (['A', 'AAAA'] as const).filter((type) => families.includes(type === 'A' ? 4 : 6)),
  };
  return { servers, searchDomains, ndots: options.get('ndots') ?? 1 };
}

/** Lists the full names to ask for, in order. A name with a final dot is already complete. */
function listCandidates(name: string, { searchDomains, ndots }: ResolvConf): string[] {
  if (name.endsWith('.')) return [name.slice(0, -1)];
  const extended = searchDomains.map((domain) => `${name}.${domain}`.replace(/\.+$/, ''));
  const ordered = name.split('.').length > ndots ? [name, ...extended] : [...extended, name];
  return [...new Set(ordered)].filter((candidate) => dnsNamePattern.test(candidate));
}
