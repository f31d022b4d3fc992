/**
 * Gives each node a DNS name and a service address that can move, as a container platform does.
 * Nodes and the workload's clients know only the names. The launcher and the checks keep using each
 * node's fixed management address, so that no fault of a name can mislead them.
 *
 * For example, `node-2.quorate.test` resolves to 10.77.1.2 at first, and is managed at 10.77.0.2.
 */
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { LocalNode, Variables } from '../src/testing/local-node.js';
import { NameServer, type NameRecord } from './name-server.js';
import { bridgeName, formatNamespaceName, nodePorts } from './namespaces.js';
import { detectSandbox } from './sandbox.js';
import { runCommand } from './shell.js';

const serviceSubnetPrefix = '10.77.1';
const nameServerAddress = `${serviceSubnetPrefix}.254`;

const formatHostName = (node: number): string => `node-${node}.quorate.test`;
const formatEndpoint = (node: number, port: number): string => `${formatHostName(node)}:${port}`;

export class NodeNames {
  private readonly server: NameServer;
  /** The service address that each node has now. The node's DNS record may be older. */
  private readonly addresses = new Map<number, string>();

  private constructor(server: NameServer) {
    this.server = server;
  }

  /** Needs the namespaces of `NamespaceNetwork`. Rejects outside the sandbox, before it changes anything. */
  static async open(folder: string, nodes: readonly number[]): Promise<NodeNames> {
    // The sandbox starts this program as its process 1, which an inherited variable cannot imitate.
    if (detectSandbox() === 'none' || process.pid !== 1)
      throw new Error('names replace /etc/resolv.conf, so they work only in the sandbox');
    await runCommand('ip', ['addr', 'add', `${nameServerAddress}/24`, 'dev', bridgeName]);
    await installResolverConfig(folder);
    const initial = new Map(nodes.map((node) => [node, `${serviceSubnetPrefix}.${node}`]));
    const names = new NodeNames(await NameServer.start(nameServerAddress));
    try {
      await names.assignAddresses(initial);
    } catch (error) {
      names.close();
      throw error;
    }
    for (const node of nodes) names.publishAddress(node);
    return names;
  }

  /** The nodes whose names get no answer at the moment. */
  get silentNodes(): readonly number[] {
    return [...this.addresses.keys()].filter(
      (node) => this.server.records.get(formatHostName(node))?.kind === 'silent',
    );
  }

  /** Builds the options that make a node advertise its name, and find the initial members by theirs. */
  buildNodeFlags(node: number, initialMembers: readonly number[]): Variables {
    const formatClient = (id: number): string => formatEndpoint(id, nodePorts.client);
    const formatPeer = (id: number): string => formatEndpoint(id, nodePorts.peer);
    const members = initialMembers.map((id) => `${id}=${formatPeer(id)}/${formatClient(id)}`);
    return {
      'client-address': formatClient(node),
      'peer-address': formatPeer(node),
      'listen-host': '0.0.0.0',
      'redis-plain-address': `0.0.0.0:${nodePorts.redisPlain}`,
      ...(initialMembers.includes(node)
        ? { 'initial-cluster': members.join(',') }
        : { join: initialMembers.map(formatClient).join(',') }),
    };
  }

  /** Returns a node with the addresses that the workload's clients use. */
  describeForClients(node: LocalNode): LocalNode {
    const clientAddress = formatEndpoint(node.node, nodePorts.client);
    const redisPlainAddress = formatEndpoint(node.node, nodePorts.redisPlain);
    return { ...node, clientAddress, advertisedClientAddress: clientAddress, redisPlainAddress };
  }

  /** Makes a node's name resolve to its current address, after `delayMs` for each query. */
  publishAddress(node: number, delayMs = 0): void {
    this.setRecord(node, { kind: 'addresses', addresses: [this.getAddress(node)], delayMs });
  }

  silenceName(node: number): void {
    this.setRecord(node, { kind: 'silent' });
  }

  /** Counts the queries for the names of these nodes so far. */
  countQueries(nodes: readonly number[]): number {
    const counts = nodes.map((node) => this.server.queryCounts.get(formatHostName(node)) ?? 0);
    return counts.reduce((sum, count) => sum + count, 0);
  }

  getAddress(node: number): string {
    const address = this.addresses.get(node);
    if (address === undefined) throw new RangeError(`node ${node} has no service address`);
    return address;
  }

  findFreeAddress(): string {
    const used = new Set(this.addresses.values());
    let octet = 1;
    while (used.has(`${serviceSubnetPrefix}.${octet}`)) octet++;
    return `${serviceSubnetPrefix}.${octet}`;
  }

  /**
   * Gives nodes new service addresses, and leaves their DNS records as they are. The packet filters
   * identify a node by its interface, so a partition applies to the node's new address as well.
   */
  async assignAddresses(wanted: ReadonlyMap<number, string>): Promise<void> {
    for (const [node, address] of wanted) this.addresses.set(node, address);
    for (const [node, address] of wanted) {
      const input = `addr flush dev eth0 to ${serviceSubnetPrefix}.0/24\naddr add ${address}/24 dev eth0`;
      await runCommand('ip', ['-n', formatNamespaceName(node), '-batch', '-'], { input });
    }
    // A platform announces a moved address by gratuitous ARP. Empty ARP caches have the same effect.
    await runCommand('ip', ['neigh', 'flush', 'dev', bridgeName]);
    for (const node of this.addresses.keys())
      await runCommand('ip', ['-n', formatNamespaceName(node), 'neigh', 'flush', 'dev', 'eth0']);
  }

  /** Resets the TCP connections of a node's service address, so that their users must dial again. */
  async resetConnections(node: number): Promise<void> {
    await runSocketTool(node, ['--kill', 'src', this.getAddress(node)]);
  }

  /** Lists the remote ends of the connections that other nodes have opened to a node's peer port. */
  async listPeerConnections(node: number): Promise<readonly string[]> {
    const listed = await runSocketTool(node, ['src', `${this.getAddress(node)}:${nodePorts.peer}`]);
    return listed.match(/\S+(?= *$)/gm) ?? [];
  }

  close(): void {
    this.server.close();
  }

  private setRecord(node: number, record: NameRecord): void {
    this.server.records.set(formatHostName(node), record);
  }
}

/** Runs `ss` on the established TCP connections in a node's namespace. */
function runSocketTool(node: number, args: readonly string[]): Promise<string> {
  const scope = ['--net', formatNamespaceName(node), '--tcp', '--numeric', '--no-header'];
  return runCommand('ss', [...scope, 'state', 'established', ...args]);
}

/** Replaces /etc/resolv.conf for the processes of the sandbox only. The timeouts stay at their defaults. */
async function installResolverConfig(folder: string): Promise<void> {
  const text = `nameserver ${nameServerAddress}\n`;
  const target = (await runCommand('readlink', ['-m', '/etc/resolv.conf'])).trim();
  // With systemd-resolved, the file is a link into /run, which is private and empty in the sandbox.
  if (target.startsWith('/run/')) {
    mkdirSync(dirname(target), { recursive: true });
    writeFileSync(target, text, { flag: 'wx' });
    return;
  }
  const file = join(folder, 'resolv.conf');
  writeFileSync(file, text);
  await runCommand('mount', ['--bind', file, target]);
}
