/**
 * A loopback network whose nodes share one DNS name, as gRPC libraries expect. Each node has its own
 * address and the same client port. The name exists only in the mount namespaces of the clients.
 */
import { appendFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { LoopbackNetwork } from '../../../../src/testing/network/loopback.js';
import type { ListenAddresses, NodeAddresses } from '../../../../src/testing/network/network.js';
import type { Command } from '../stock-clients/build.js';

const name = 'quorate.test';
/** Replaces the resolver's files by those in the directory $0, and runs the other arguments. */
const privateResolverScript = `for file in hosts resolv.conf; do mount --bind "$0/$file" /etc/$file; done
exec "$@"`;

export class NamedNetwork extends LoopbackNetwork {
  private readonly directory: string;
  private readonly port: number;
  private readonly subnet: string;

  /** The caller must hold `port`, whose number also selects a subnet that no other test uses. */
  constructor(directory: string, port: number) {
    super();
    this.directory = directory;
    this.port = port;
    this.subnet = `127.${port >> 8}.${port & 255}`;
    writeFileSync(join(directory, 'hosts'), '');
    // gRPC also asks for TXT records. No server listens here, so those queries fail at once.
    writeFileSync(join(directory, 'resolv.conf'), `nameserver ${this.subnet}.53\n`);
  }

  override attachNode(node: number, proposed: ListenAddresses): Promise<NodeAddresses> {
    const host = `${this.subnet}.${node}`;
    appendFileSync(join(this.directory, 'hosts'), `${host} ${name}\n`);
    return super.attachNode(node, { ...proposed, clientAddress: `${host}:${this.port}` });
  }

  /** Returns a command that runs a client with the cluster's name, and without variables such as a proxy's. */
  wrapClient(command: readonly string[]): Command {
    const unshare = [
      '--map-root-user',
      '--mount',
      'sh',
      '-ec',
      privateResolverScript,
      this.directory,
    ];
    return [
      'unshare',
      ...unshare,
      'env',
      '-i',
      `QUORATE_TARGET=dns:///${name}:${this.port}`,
      ...command,
    ];
  }
}
