/**
 * Puts each node in its own network namespace, connected to a bridge by a veth pair. An nftables
 * filter on the bridge drops packets between nodes. Clients connect from the bridge itself, so they
 * reach every node. No cleanup is needed, because all devices live inside the run's sandbox.
 */
import { missing, run } from './shell.js';
import type { Link, Network, NodeAddresses } from '../src/testing/network/network.js';

const bridge = 'quorate0';
const table = 'bridge quorate';
const subnet = '10.77.0';
const gateway = 254;

const cable = (node: number): string => `quorate-v${node}`;
const namespace = (node: number): string => `quorate-n${node}`;

export class NamespaceNetwork implements Network {
  readonly kind = 'namespaces';
  readonly cannotCut: string | undefined;
  readonly cannotLose: string | undefined;
  readonly cannotSlow: string | undefined;
  private readonly nodes: readonly number[];
  private readonly slow = new Set<number>();
  /** The number of packets delayed by rate limits that have since been removed. */
  private held = 0;

  private constructor(
    nodes: readonly number[],
    cannot: { readonly cut: string | undefined; readonly slow: string | undefined },
  ) {
    this.nodes = nodes;
    this.cannotCut = cannot.cut;
    this.cannotLose = cannot.cut;
    this.cannotSlow = cannot.slow;
  }

  /** Creates the bridge and the namespaces. If this rejects, the caller falls back to loopback. */
  static async open(nodes: readonly number[]): Promise<NamespaceNetwork> {
    const absent = missing(['ip', 'iproute2']);
    if (absent !== undefined) throw new Error(absent);
    const bridgeUp = [
      `link add ${bridge} type bridge`,
      `addr add ${subnet}.${gateway}/24 dev ${bridge}`,
      `link set ${bridge} up`,
      'link set lo up',
    ];
    await run('ip', ['-batch', '-'], { input: bridgeUp.join('\n') });
    for (const node of nodes) await plugIn(node);
    return new NamespaceNetwork(nodes, {
      cut: await openFilter(),
      slow: await probeSlowness(nodes),
    });
  }

  attachNode(node: number): Promise<NodeAddresses> {
    const address = (port: number): string => `${subnet}.${node}:${port}`;
    return Promise.resolve({
      clientAddress: address(7400),
      peerAddress: address(7401),
      httpAddress: address(7402),
      redisAddress: undefined,
      redisPlainAddress: address(7403),
      advertisedClientAddress: address(7400),
      advertisedPeerAddress: address(7401),
    });
  }

  commandPrefix(node: number): readonly string[] {
    // `ip netns exec` would give each node a private copy of the mounts, which survives our umount.
    return ['nsenter', `--net=/run/netns/${namespace(node)}`];
  }

  registerProcess(): void {
    // The packet filter identifies a node by its interface, so it needs no process id.
  }

  async cut(links: readonly Link[]): Promise<void> {
    await nft(replaceSet('cut', links));
  }

  async dropPackets(links: readonly Link[], percent: number): Promise<void> {
    const drop = `numgen random mod 100 < ${percent} counter name touched drop`;
    const rule = links.length > 0 ? `add rule ${table} lossy ${drop}` : '';
    await nft(`flush chain ${table} lossy\n${rule}\n${replaceSet('bad', links)}`);
  }

  async throttle(nodes: readonly number[], kilobitsPerSecond: number): Promise<void> {
    for (const node of this.nodes) {
      if (this.slow.delete(node)) {
        this.held += await heldBack(node);
        await tc(node, ['del', 'dev', 'eth0', 'root']);
      }
      if (!nodes.includes(node)) continue;
      await tc(node, ['add', ...slowness(kilobitsPerSecond)]);
      this.slow.add(node);
    }
  }

  async countAffected(): Promise<number> {
    const held = await Promise.all([...this.slow].map(heldBack));
    const waiting = held.reduce((sum, packets) => sum + packets, this.held);
    if (this.cannotCut !== undefined) return waiting;
    const listed = await run('nft', ['-j', 'list', 'counter', ...table.split(' '), 'touched']);
    return waiting + Number(/"packets": ?(\d+)/.exec(listed)?.[1] ?? 0);
  }

  close(): Promise<void> {
    return Promise.resolve();
  }
}

async function plugIn(node: number): Promise<void> {
  const inside = namespace(node);
  await run('ip', ['netns', 'add', inside]);
  const outer = [
    `link add ${cable(node)} type veth peer name eth0 netns ${inside}`,
    `link set ${cable(node)} master ${bridge} up`,
  ];
  await run('ip', ['-batch', '-'], { input: outer.join('\n') });
  const inner = [`addr add ${subnet}.${node}/24 dev eth0`, 'link set eth0 up', 'link set lo up'];
  await run('ip', ['-n', inside, '-batch', '-'], { input: inner.join('\n') });
}

/**
 * Installs a packet filter that passes everything at first. Returns the reason if that is
 * impossible.
 */
async function openFilter(): Promise<string | undefined> {
  const absent = missing(['nft', 'nftables']);
  if (absent !== undefined) return absent;
  try {
    await nft(`
      table ${table} {
        counter touched { }
        set cut { type ifname . ifname; }
        set bad { type ifname . ifname; }
        chain lossy { }
        chain forward {
          type filter hook forward priority 0; policy accept;
          iifname . oifname @cut counter name touched drop
          iifname . oifname @bad jump lossy
        }
      }`);
    return undefined;
  } catch (error) {
    return `nft cannot filter on a bridge here (${firstLine(error)})`;
  }
}

/** Returns the reason why bandwidth cannot be limited on this machine, or undefined if it can. */
async function probeSlowness(nodes: readonly number[]): Promise<string | undefined> {
  const absent = missing(['tc', 'iproute2']);
  const [first] = nodes;
  if (absent !== undefined || first === undefined) return absent;
  try {
    await tc(first, ['add', ...slowness(1000)]);
    await tc(first, ['del', 'dev', 'eth0', 'root']);
    return undefined;
  } catch (error) {
    return `the kernel has no token bucket filter (${firstLine(error)})`;
  }
}

/**
 * Builds the arguments for a token bucket filter. Packets above the rate wait up to 400 ms and are
 * then dropped.
 */
function slowness(kilobitsPerSecond: number): readonly string[] {
  const rate = `${kilobitsPerSecond}kbit`;
  return ['dev', 'eth0', 'root', 'tbf', 'rate', rate, 'burst', '16kb', 'latency', '400ms'];
}

/** Counts the packets that the node's current rate limit has delayed. */
async function heldBack(node: number): Promise<number> {
  const shown = await tc(node, ['show', 'dev', 'eth0'], ['-s']);
  return Number(/overlimits (\d+)/.exec(shown)?.[1] ?? 0);
}

function tc(node: number, args: readonly string[], flags: readonly string[] = []): Promise<string> {
  return run('tc', ['-n', namespace(node), ...flags, 'qdisc', ...args]);
}

function replaceSet(name: string, links: readonly Link[]): string {
  const elements = links.map(({ from, to }) => `"${cable(from)}" . "${cable(to)}"`);
  const add = elements.length > 0 ? `add element ${table} ${name} { ${elements.join(', ')} }` : '';
  return `flush set ${table} ${name}\n${add}\n`;
}

/** Applies an nftables script as one transaction. */
async function nft(script: string): Promise<void> {
  await run('nft', ['-f', '-'], { input: script });
}

function firstLine(error: unknown): string {
  return String(error instanceof Error ? error.message : error).split('\n')[0] ?? '';
}
