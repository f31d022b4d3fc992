/** Joins hosts to a bridge in the sandbox. Each host is a network namespace, and has a name in DNS. */
import { NameServer } from '../../../jepsen/name-server.js';
import { runCommand } from '../../../jepsen/shell.js';
import { nameServerAddress, toAddress } from '../../../scripts/system/addresses.js';
import { requireSandbox } from '../../../scripts/system/sandbox.js';

const ip = (line: string): Promise<string> => runCommand('ip', line.split(' '));

/** Starts the name server that the sandbox's /etc/resolv.conf names. */
export function startNameServer(): Promise<NameServer> {
  requireSandbox();
  return NameServer.start(nameServerAddress);
}

export class Network {
  readonly names: NameServer;
  private readonly hosts = new Set<string>();
  private linkCount = 0;

  private constructor(names: NameServer) {
    this.names = names;
  }

  static async create(): Promise<Network> {
    const names = await startNameServer();
    await ip('link add bridge0 type bridge');
    await ip(`address add ${toAddress(1)}/24 dev bridge0`);
    await ip('link set bridge0 up');
    return new Network(names);
  }

  /**
   * Gives a host this address in place of its former one, and returns the path of its network
   * namespace. The caller points the host's name at the address, at once or later.
   */
  async plugIn(host: string, address: string): Promise<string> {
    if (!this.hosts.has(host)) {
      this.hosts.add(host);
      const link = `host${this.linkCount++}`;
      await ip(`netns add ${host}`);
      await ip(`link add ${link} type veth peer name eth0 netns ${host}`);
      await ip(`link set ${link} master bridge0 up`);
      for (const device of ['lo', 'eth0']) await ip(`-n ${host} link set ${device} up`);
    }
    await this.unplug(host);
    await ip(`-n ${host} address add ${address}/24 dev eth0`);
    // A real platform announces a moved address, which corrects the ARP caches of the other hosts.
    await ip(`neighbour flush to ${address}`);
    for (const other of this.hosts) await ip(`-n ${other} neighbour flush to ${address}`);
    return `/run/netns/${host}`;
  }

  /** Takes the host's address away, so that nothing answers there and another host can get it. */
  async unplug(host: string): Promise<void> {
    await ip(`-n ${host} address flush dev eth0`);
  }
}
