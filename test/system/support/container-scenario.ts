/**
 * Takes a primary cluster with its backups, and a standby, through the restarts that every container
 * platform causes. Each test continues with the state that the one before it has left.
 */
import type { ConnectOptions } from '../../../src/client/index.js';
import {
  expectWorkingCluster,
  Ledger,
  waitForRestorePoint,
  waitUntil,
  waitUntilApplied,
  waitUntilHealthy,
  type RunQuorate,
} from './checks.js';
import { printContainers } from './containers.js';

/** A site is a Compose project or a Helm release. */
export interface Site {
  /** How a client outside the containers reaches the nodes. */
  readonly client: ConnectOptions;
  /** The names of all nodes, and that of the container which takes backups or runs the agent. */
  readonly members: readonly string[];
  /** Runs a command in the container that takes backups or runs the agent. */
  readonly quorate: RunQuorate;
  /** Starts all members at addresses that none has had, and waits until they are ready. */
  start(): Promise<void>;
  /** Removes all containers, and keeps their volumes. */
  stop(): Promise<void>;
  /** Stops one member gracefully, starts it again, and waits until it is ready. */
  restart(member: string): Promise<void>;
  /** Restarts the second and the third node, each with the other's address. */
  exchangeAddresses(): Promise<void>;
}

export interface Platform {
  readonly primary: Site;
  readonly standby: Site;
  /** The primary's backup location, which has the same name at both sites. */
  readonly location: string;
  /** Makes the promoted standby take backups, as the manual says, and returns their location. */
  backUpPromoted(): Promise<string>;
  /** The scenario calls this after each phase, for what only this platform has. */
  expectOwnParts(ledger: Ledger): Promise<void>;
}

/** Asserts that the location is intact, and that the state which `choice` selects has every write. */
async function expectInBackups(
  { quorate }: Site,
  location: string,
  choice: string,
  ledger: Ledger,
): Promise<void> {
  await quorate(`backup verify ${location}`);
  const lines = (await quorate(`backup cat ${location} ${choice}`.trim())).trim().split('\n');
  const records = lines.map((line) => JSON.parse(line) as { key?: string; value?: string });
  const values = new Map(records.map(({ key, value }) => [key, value]));
  await ledger.expectIn((keys) => Promise.resolve(keys.map((key) => values.get(key))));
}

/** Defines the tests in the current `describe`. `prepare` starts no container. */
export function defineContainerScenario(prepare: () => Promise<Platform>): void {
  const ledger = new Ledger();
  let platform: Platform;

  before(async () => {
    platform = await prepare();
  });

  afterEach(async function () {
    if (this.currentTest?.state === 'failed') await printContainers();
  });

  async function expectEverythingWorks(): Promise<void> {
    const { primary, standby, location } = platform;
    await expectWorkingCluster(primary.quorate, primary.client, ledger);
    await platform.expectOwnParts(ledger);
    const point = await waitForRestorePoint(primary.quorate);
    await expectInBackups(primary, location, `--point ${point}`, ledger);
    await waitUntilApplied(standby.quorate, point);
  }

  it('starts a cluster with backups, and a standby that follows it', async () => {
    const { primary, standby } = platform;
    await primary.start();
    await waitUntilHealthy(primary.quorate);
    await ledger.writeMore(primary.client);
    await waitForRestorePoint(primary.quorate);
    await standby.start();
    await expectEverythingWorks();
  });

  it('fails no request and loses no write in a rolling restart under load', async () => {
    const { primary, standby } = platform;
    await ledger.underLoad(primary.client, async (load) => {
      for (const site of [primary, standby])
        for (const member of site.members) {
          await site.restart(member);
          await waitUntilHealthy(site.quorate);
          load.throwIfFailed();
        }
    });
    await expectEverythingWorks();
  });

  it('works after a restart of everything with new addresses', async () => {
    const sites = [platform.primary, platform.standby];
    await Promise.all(sites.map((site) => site.stop()));
    await Promise.all(sites.map((site) => site.start()));
    await expectEverythingWorks();
  });

  it('works after two nodes of each cluster have exchanged their addresses', async () => {
    await platform.primary.exchangeAddresses();
    await platform.standby.exchangeAddresses();
    await expectEverythingWorks();
  });

  it('promotes the standby, which has every write and then takes backups', async () => {
    const { primary, standby, location } = platform;
    await primary.stop();
    await standby.quorate(`standby promote ${location}`);
    await expectWorkingCluster(standby.quorate, standby.client, ledger);
    const newLocation = await platform.backUpPromoted();
    await waitUntil('the first backup has every write', () =>
      expectInBackups(standby, newLocation, '', ledger),
    );
  });
}
