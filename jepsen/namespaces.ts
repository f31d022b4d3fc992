/**
 * Puts each node in its own network namespace, connected to a bridge by a veth pair. An nftables
 * filter on the bridge drops packets between nodes. Clients connect from the bridge itself, so they
 * reach every node. No cleanup is needed, because all devices live inside the run's sandbox.
 */
import { describeMissingPrograms, runCommand } from './shell.js';
import type { Link, Network, NodeAddresses } from '../src/testing/network/network.js';

export const bridgeName = 'quorate0';
const nftTableName = 'bridge quorate';
const subnetPrefix = '10.77.0';
const bridgeHostOctet = 254;
/** Each node has its own namespace, so all nodes use the same ports. */
export const nodePorts = { client: 7400, peer: 7401, http: 7402, redisPlain: 7403 } as const;

const formatVethName = (node: number): string => `quorate-v${node}`;
export const formatNamespaceName = (node: number): string => `quorate-n${node}`;

export class NamespaceNetwork implements Network {
  readonly kind = 'namespaces';
  /** The reason why this machine cannot cut links, or undefined if it can. */
  readonly cannotCut: string | undefined;
  /** The reason why this machine cannot drop packets, or undefined if it can. */
  readonly cannotLose: string | undefined;
  /** The reason why this machine cannot limit bandwidth, or undefined if it can. */
  readonly cannotSlow: string | undefined;
  private readonly nodes: readonly number[];
  /** The nodes whose bandwidth is currently limited. */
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
    const absent = describeMissingPrograms(['ip', 'iproute2']);
    if (absent !== undefined) throw new Error(absent);
    const bridgeUp = [
      `link add ${bridgeName} type bridge`,
      `addr add ${subnetPrefix}.${bridgeHostOctet}/24 dev ${bridgeName}`,
      `link set ${bridgeName} up`,
      'link set lo up',
    ];
    await runCommand('ip', ['-batch', '-'], { input: bridgeUp.join('\n') });
    for (const node of nodes) await connectNodeToBridge(node);
    return new NamespaceNetwork(nodes, {
      cut: await createPacketFilter(),
      slow: await probeRateLimiting(nodes),
    });
  }

  attachNode(node: number): Promise<NodeAddresses> {
    const address = (port: number): string => `${subnetPrefix}.${node}:${port}`;
    return Promise.resolve({
      clientAddress: address(nodePorts.client),
      peerAddress: address(nodePorts.peer),
      httpAddress: address(nodePorts.http),
      redisAddress: undefined,
      redisPlainAddress: address(nodePorts.redisPlain),
      advertisedClientAddress: address(nodePorts.client),
      advertisedPeerAddress: address(nodePorts.peer),
    });
  }

  commandPrefix(node: number): readonly string[] {
    // `nsenter` is used because `ip netns exec` would give each node a private copy of the mounts,
    // which would keep a volume mounted after the test unmounts it.
    return ['nsenter', `--net=/run/netns/${formatNamespaceName(node)}`];
  }

  registerProcess(): void {
    // The packet filter identifies a node by its interface, so it needs no process id.
  }

  /** Blocks all packets on these links, and restores all other links. */
  async cut(links: readonly Link[]): Promise<void> {
    await applyNftScript(buildReplaceSetScript('cut', links));
  }

  async dropPackets(links: readonly Link[], percent: number): Promise<void> {
    const drop = `numgen random mod 100 < ${percent} counter name touched drop`;
    const rule = links.length > 0 ? `add rule ${nftTableName} lossy ${drop}` : '';
    await applyNftScript(
      `flush chain ${nftTableName} lossy\n${rule}\n${buildReplaceSetScript('bad', links)}`,
    );
  }

  async throttle(nodes: readonly number[], kilobitsPerSecond: number): Promise<void> {
    for (const node of this.nodes) {
      if (this.slow.delete(node)) {
        this.held += await countDelayedPackets(node);
        await runTcQdisc(node, ['del', 'dev', 'eth0', 'root']);
      }
      if (!nodes.includes(node)) continue;
      await runTcQdisc(node, ['add', ...buildRateLimitArgs(kilobitsPerSecond)]);
      this.slow.add(node);
    }
  }

  /** Counts the packets that faults have dropped or delayed so far. */
  async countAffected(): Promise<number> {
    const held = await Promise.all([...this.slow].map(countDelayedPackets));
    const waiting = held.reduce((sum, packets) => sum + packets, this.held);
    if (this.cannotCut !== undefined) return waiting;
    const listed = await runCommand('nft', [
      '-j',
      'list',
      'counter',
      ...nftTableName.split(' '),
      'touched',
    ]);
    return waiting + Number(/"packets": ?(\d+)/.exec(listed)?.[1] ?? 0);
  }

  close(): Promise<void> {
    return Promise.resolve();
  }
}

async function connectNodeToBridge(node: number): Promise<void> {
  const inside = formatNamespaceName(node);
  await runCommand('ip', ['netns', 'add', inside]);
  const outer = [
    `link add ${formatVethName(node)} type veth peer name eth0 netns ${inside}`,
    `link set ${formatVethName(node)} master ${bridgeName} up`,
  ];
  await runCommand('ip', ['-batch', '-'], { input: outer.join('\n') });
  const inner = [
    `addr add ${subnetPrefix}.${node}/24 dev eth0`,
    'link set eth0 up',
    'link set lo up',
  ];
  await runCommand('ip', ['-n', inside, '-batch', '-'], { input: inner.join('\n') });
}

/**
 * Installs a packet filter that passes everything at first. Returns the reason if that is
 * impossible.
 */
async function createPacketFilter(): Promise<string | undefined> {
  const absent = describeMissingPrograms(['nft', 'nftables']);
  if (absent !== undefined) return absent;
  try {
    await applyNftScript(`
      table ${nftTableName} {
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
    return `nft cannot filter on a bridge here (${formatFirstErrorLine(error)})`;
  }
}

/** Returns the reason why bandwidth cannot be limited on this machine, or undefined if it can. */
async function probeRateLimiting(nodes: readonly number[]): Promise<string | undefined> {
  const absent = describeMissingPrograms(['tc', 'iproute2']);
  const [first] = nodes;
  if (absent !== undefined || first === undefined) return absent;
  try {
    await runTcQdisc(first, ['add', ...buildRateLimitArgs(1000)]);
    await runTcQdisc(first, ['del', 'dev', 'eth0', 'root']);
    return undefined;
  } catch (error) {
    return `the kernel has no token bucket filter (${formatFirstErrorLine(error)})`;
  }
}

/**
 * Builds the arguments for a token bucket filter. Packets above the rate wait up to 400 ms and are
 * then dropped.
 */
function buildRateLimitArgs(kilobitsPerSecond: number): readonly string[] {
  const rate = `${kilobitsPerSecond}kbit`;
  return ['dev', 'eth0', 'root', 'tbf', 'rate', rate, 'burst', '16kb', 'latency', '400ms'];
}

/** Counts the packets that the node's current rate limit has delayed. */
async function countDelayedPackets(node: number): Promise<number> {
  const shown = await runTcQdisc(node, ['show', 'dev', 'eth0'], ['-s']);
  return Number(/overlimits (\d+)/.exec(shown)?.[1] ?? 0);
}

function runTcQdisc(
  node: number,
  args: readonly string[],
  flags: readonly string[] = [],
): Promise<string> {
  return runCommand('tc', ['-n', formatNamespaceName(node), ...flags, 'qdisc', ...args]);
}

function buildReplaceSetScript(name: string, links: readonly Link[]): string {
  const elements = links.map(
    ({ from, to }) => `"${formatVethName(from)}" . "${formatVethName(to)}"`,
  );
  const add =
    elements.length > 0 ? `add element ${nftTableName} ${name} { ${elements.join(', ')} }` : '';
  return `flush set ${nftTableName} ${name}\n${add}\n`;
}

/** Applies an nftables script as one transaction. */
async function applyNftScript(script: string): Promise<void> {
  await runCommand('nft', ['-f', '-'], { input: script });
}

function formatFirstErrorLine(error: unknown): string {
  return String(error instanceof Error ? error.message : error).split('\n')[0] ?? '';
}
