/**
 * Runs a primary cluster with restore points, and standby clusters, as real processes.
 *
 * @example
 * const sites = new RecoverySites();
 * const primary = await sites.startPrimary({ shards: 2 });
 * const points = await sites.takePoints(primary);
 * const standby = await sites.startEmptyNodes('standby');
 * const agent = sites.run(standby, argv`standby follow ${sites.location} --shards 3`);
 * const point = await sites.waitForFreshPoint(points);
 * await sites.stop();
 */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { PointLog } from '../../../src/backup/points/point-log.js';
import { S3Store } from '../../../src/backup/stores/s3-store.js';
import { DirectoryStore, type BackupStore } from '../../../src/backup/stores/store.js';
import { QuorateClient } from '../../../src/client/index.js';
import { LocalCluster, type LocalClusterOptions } from '../../../src/testing/local-cluster.js';
import { patientTimers, type Fixture } from './fixture.js';
import { argv, QuorateCommand } from './quorate-command.js';
import { warmHosts } from './node-hosts.js';
import { RunningCommand } from './running-command.js';

const startMsMax = 120_000;
/** On an overloaded machine, only one attempt at a point in each minute has enough time for its cut. */
const freshPointMsMax = 300_000;

/** A site is one cluster, with a client and a CLI that connect to it. */
export interface Site extends Fixture {
  readonly quorate: QuorateCommand;
}

export interface SiteOptions extends Partial<LocalClusterOptions> {
  /** The site's client uses the certificate in this directory. */
  readonly clientTls?: string;
}

export class RecoverySites {
  readonly directory = mkdtempSync(join(tmpdir(), 'quorate-sites-'));
  /** The backup location is an empty directory, unless a test assigns another one or an S3 URL. */
  location = join(this.directory, 'backups');
  private readonly sites: Site[] = [];
  private readonly commands: RunningCommand[] = [];

  constructor() {
    mkdirSync(this.location);
  }

  /** Starts a cluster that serves requests. It has three nodes by default. */
  async startPrimary(options: SiteOptions = {}): Promise<Site> {
    return this.addSite(await LocalCluster.start(this.addDefaults('prod', options)), options);
  }

  /** Starts nodes that belong to no cluster yet, as a standby or a restore needs them. */
  async startEmptyNodes(clusterId: string, options: SiteOptions = {}): Promise<Site> {
    const cluster = await LocalCluster.prepare(this.addDefaults(clusterId, options));
    const site = this.addSite(cluster, options);
    for (const id of cluster.ids) cluster.startNode(id);
    await cluster.waitFor('the nodes answer', startMsMax, async () => {
      return (await cluster.statuses()).length === cluster.ids.length;
    });
    return site;
  }

  /** Starts a command against a site. The command runs until `stop` at the latest. */
  run({ cluster }: Site, args: readonly string[], variables?: NodeJS.ProcessEnv): RunningCommand {
    const command = new RunningCommand(args, cluster.endpoints, variables);
    this.commands.push(command);
    return command;
  }

  /** Starts `backup run` with a point every second, and waits until its first backup is complete. */
  async takePoints(
    site: Site,
    flags: readonly string[] = [],
    timeoutMs?: number,
  ): Promise<RunningCommand> {
    const command = this.run(site, argv`backup run ${this.location} --point-every 1s ${flags}`);
    await command.waitForOutput(/backup \S+ .*is complete/, timeoutMs);
    return command;
  }

  openStore(): BackupStore {
    const { location } = this;
    if (location.startsWith('s3://')) return new S3Store(location, process.env);
    return new DirectoryStore(location);
  }

  /** Returns the number of the newest stored point, or 0 if the location has none. */
  async findNewestPoint(): Promise<number> {
    return (await new PointLog(this.openStore()).list()).numbers.at(-1) ?? 0;
  }

  /**
   * Waits for a point that has every write acknowledged so far, and returns its number. That is the
   * second new point, because the cut of the first may have begun before this call.
   */
  async waitForFreshPoint(backupRun: RunningCommand): Promise<number> {
    const point = (await this.findNewestPoint()) + 2;
    const isStored = async (): Promise<boolean> => (await this.findNewestPoint()) >= point;
    await backupRun.waitFor(`point ${point} is stored`, isStored, freshPointMsMax);
    return point;
  }

  /** Kills all commands and nodes, and removes their data. */
  async stop(): Promise<void> {
    await Promise.all(this.commands.map((command) => command.stop('SIGKILL')));
    for (const { client, cluster } of this.sites) {
      client.close();
      await cluster.stop();
    }
    rmSync(this.directory, { recursive: true, force: true });
  }

  private addDefaults(clusterId: string, options: SiteOptions): LocalClusterOptions {
    const directory = join(this.directory, clusterId);
    const flags = { ...patientTimers, 'cluster-id': clusterId, ...options.flags };
    const defaults = { nodes: 3, basePort: 0, isTemporary: true, launcher: warmHosts, startMsMax };
    return { ...defaults, directory, ...options, flags };
  }

  private addSite(cluster: LocalCluster, { clientTls: tls }: SiteOptions): Site {
    const { endpoints } = cluster;
    const client = new QuorateClient({ endpoints, timeoutMs: 45_000, ...(tls && { tls }) });
    const quorate = new QuorateCommand(endpoints);
    const site = { cluster, client, quorate, directory: this.directory };
    this.sites.push(site);
    return site;
  }
}
