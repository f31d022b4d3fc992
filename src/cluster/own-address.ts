/**
 * A node that was started with other addresses than before tells the cluster, which follows it there.
 * It repeats this until the topology has them.
 */
import { checkClusterLevel } from '../config/level.js';
import type { CommandOf } from '../meta/commands.js';
import type { Topology } from '../meta/topology.js';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import { messageOf } from '../errors.js';

const checkIntervalMs = 1000;

export interface AddressAnnouncerOptions {
  readonly clock: Clock;
  readonly log: Log;
  /** As other nodes and clients are to reach this node. */
  readonly own: Pick<CommandOf<'moveNode'>, 'directoryId' | 'peerAddress' | 'clientAddress'>;
  readonly topology: () => Topology;
  /** Rejects when the metadata group does not take the command. */
  readonly proposeMetaCommand: (command: CommandOf<'moveNode'>) => Promise<void>;
}

export class AddressAnnouncer {
  readonly close: Cancel;
  private readonly options: AddressAnnouncerOptions;
  private isAnnouncing = false;
  /** Logged last: it is tried again every second. */
  private lastLoggedError = '';

  constructor(options: AddressAnnouncerOptions) {
    this.options = options;
    this.close = options.clock.every(checkIntervalMs, () => {
      if (!this.isAnnouncing && hasAddressChanged(options.topology(), options.own))
        void this.announce();
    });
  }

  private async announce(): Promise<void> {
    const { own, topology, proposeMetaCommand, log } = this.options;
    this.isAnnouncing = true;
    try {
      const levelError = checkClusterLevel('a new address of a node', {
        has: topology().level,
        needs: 4,
      });
      if (levelError !== undefined) throw levelError;
      await proposeMetaCommand({ kind: 'moveNode', ...own });
      log('info', { ...own }, 'told the cluster the new addresses of this node');
    } catch (error) {
      const reason = messageOf(error);
      if (reason !== this.lastLoggedError)
        log('warn', { ...own, reason }, 'the cluster knows other addresses of this node');
      this.lastLoggedError = reason;
    } finally {
      this.isAnnouncing = false;
    }
  }
}

/** The topology has this node, at another address. */
export function hasAddressChanged(
  { nodes }: Topology,
  own: AddressAnnouncerOptions['own'],
): boolean {
  const known = nodes.find(({ directoryId }) => directoryId === own.directoryId);
  if (known === undefined || known.state === 'removed') return false;
  return known.peerAddress !== own.peerAddress || known.clientAddress !== own.clientAddress;
}
