/**
 * Runs the pods of two releases of the Helm chart, with TLS: a primary with a read replica and
 * backups to a volume, and a standby that reads that volume.
 *
 * @needsSystem The pods run under podman, with their user, limits and read-only root.
 */
import { expect } from 'chai';
import { join } from 'node:path';
import { workDirectory } from '../../scripts/system/sandbox.js';
import type { ConnectOptions } from '../../src/client/index.js';
import { createCa, createNodeCertificate, createUserCertificate } from '../../src/auth/issue.js';
import { renderPods, type Pod } from './support/chart-pods.js';
import { waitUntil, withClient } from './support/checks.js';
import { defineContainerScenario, type Site } from './support/container-scenario.js';
import { runOrExplain, useImage } from './support/containers.js';
import { Kubelet, secretsDirectory } from './support/kubelet.js';
import { Network } from './support/network.js';

const location = '/backup';
const adminCertificate = join(workDirectory, 'admin');

class Release implements Site {
  private readonly kubelet: Kubelet;
  private pods: readonly Pod[];

  constructor(kubelet: Kubelet, pods: readonly Pod[]) {
    this.kubelet = kubelet;
    this.pods = pods;
  }

  get client(): ConnectOptions {
    return { endpoints: this.voters.flatMap(({ host }) => host ?? []), tls: adminCertificate };
  }

  get members(): readonly string[] {
    return this.services.map(({ name }) => name);
  }

  readonly quorate = (line: string): Promise<string> => {
    const { name } = this.findPod(({ kind }) => kind === 'Deployment');
    return runOrExplain('podman', ['exec', name, 'quorate', ...line.split(' ')]);
  };

  start(): Promise<void> {
    return this.startPods(this.services);
  }

  async stop(): Promise<void> {
    await Promise.all(this.services.map((pod) => this.kubelet.delete(pod)));
  }

  async restart(member: string): Promise<void> {
    const pod = this.findPod(({ name }) => name === member);
    await this.kubelet.delete(pod);
    await this.startPods([pod]);
  }

  /** Until both pods run again, each name leads to the other pod, as it does in a DNS cache. */
  async exchangeAddresses(): Promise<void> {
    const pair = this.voters.slice(1, 3);
    const addresses = pair.map((pod) => this.kubelet.findAddress(pod));
    await Promise.all(pair.map((pod) => this.kubelet.delete(pod)));
    for (const pod of pair) await this.kubelet.start(pod, addresses.pop());
    for (const pod of pair) await this.kubelet.waitForProbe(pod, 'livenessProbe');
    await this.kubelet.waitForLookups(pair);
    for (const pod of pair) this.kubelet.publish(pod);
    for (const pod of this.services) await this.kubelet.waitForProbe(pod, 'readinessProbe');
  }

  /** Runs the Job that precedes `helm upgrade`. */
  checkBeforeUpgrade(): Promise<void> {
    return this.kubelet.complete(this.findPod(({ kind }) => kind === 'Job'));
  }

  /** Does what `helm upgrade` does for new values that change only the Deployment. */
  async replaceDeployment(pods: readonly Pod[]): Promise<void> {
    const isDeployment = ({ kind }: Pod): boolean => kind === 'Deployment';
    const { voters } = this;
    await this.checkBeforeUpgrade();
    await this.kubelet.delete(this.findPod(isDeployment));
    this.pods = pods;
    expect(this.voters, 'the nodes after the upgrade').to.deep.equal(voters);
    await this.startPods([this.findPod(isDeployment)]);
  }

  findPod(matches: (pod: Pod) => boolean): Pod {
    const pod = this.pods.find(matches);
    if (pod === undefined) throw new Error(`the chart has no pod for ${String(matches)}`);
    return pod;
  }

  private get services(): readonly Pod[] {
    return this.pods.filter(({ kind }) => kind !== 'Job');
  }

  private get voters(): readonly Pod[] {
    return this.pods.filter((pod) => pod.kind === 'StatefulSet' && !isReader(pod));
  }

  private async startPods(pods: readonly Pod[]): Promise<void> {
    for (const pod of pods) {
      await this.kubelet.start(pod);
      this.kubelet.publish(pod);
    }
    for (const pod of pods) await this.kubelet.waitForProbe(pod, 'readinessProbe');
  }
}

const isReader = ({ spec }: Pod): boolean => spec.containers[0].args.includes('--role=reader');

async function createCertificates(): Promise<void> {
  const ca = join(workDirectory, 'ca');
  await createCa({ directory: ca });
  await createNodeCertificate({ ca, directory: join(secretsDirectory, 'tls') });
  await createUserCertificate({ ca, directory: adminCertificate, name: 'admin' });
}

describe("the chart's pods, under podman", function () {
  this.timeout(1_200_000);

  defineContainerScenario(async () => {
    useImage();
    const kubelet = new Kubelet(await Network.create());
    await createCertificates();
    const backups = `backup.to=${location},backup.claimName=backups,backup.pointEvery=2s`;
    const primaryValues = `tls.secretName=tls,readers.count=1,${backups}`;
    const primary = new Release(kubelet, await renderPods('quorate', primaryValues));
    const renderStandby = (values: string): Promise<readonly Pod[]> =>
      renderPods('quorate-dr', `tls.secretName=tls,bootstrap.enabled=false,${values}`);
    const following = await renderStandby(`standby.from=${location},standby.claimName=backups`);
    const standby = new Release(kubelet, following);
    return {
      primary,
      standby,
      location,
      async backUpPromoted() {
        await standby.replaceDeployment(await renderStandby('backup.to=/dr,backup.claimName=dr'));
        return '/dr';
      },
      async expectOwnParts(ledger) {
        await primary.checkBeforeUpgrade();
        const reader = primary.findPod(isReader);
        await kubelet.waitForProbe(reader, 'readinessProbe');
        const options = { endpoints: reader.host, zone: reader.zone, tls: adminCertificate };
        await withClient(options, (kv) =>
          waitUntil('the read replica has every write', () =>
            ledger.expectIn((keys) => kv.getMany(keys, { level: 'stale' })),
          ),
        );
        await waitUntil('the status has no warning about the read replica', async () => {
          expect(await primary.quorate('cluster status -o json')).to.not.match(/"reader_\w+"/);
        });
      },
    };
  });
});
