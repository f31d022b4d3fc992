/** Stands in for the kubelet and the cluster's DNS: it gives pods volumes, addresses and names, and runs them with podman. */
import { expect } from 'chai';
import { once } from 'node:events';
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readdirSync, writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { get } from 'node:https';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { runCommand } from '../../../jepsen/shell.js';
import { nameServerAddress, toAddress } from '../../../scripts/system/addresses.js';
import { podman } from '../../../scripts/system/podman.js';
import { workDirectory } from '../../../scripts/system/sandbox.js';
import {
  findProbeUrl,
  serviceDomain,
  toPodmanArguments,
  type Pod,
  type PodVolume,
} from './chart-pods.js';
import { waitUntil } from './checks.js';
import { expectGracefulExit, runOrExplain } from './containers.js';
import type { Network } from './network.js';

/** A Secret is a directory of this name in here. */
export const secretsDirectory = join(workDirectory, 'secrets');
const resolverFile = join(workDirectory, 'pod-resolv.conf');
const probeMsMax = 10_000;

/** Returns the directory of a volume. A claim is an ext4 file system, which is created at its first use. */
async function provideVolume(volume: PodVolume, fsGroup: number): Promise<string> {
  const { secret, persistentVolumeClaim: claim } = volume;
  if (claim !== undefined) {
    const directory = join(workDirectory, 'claims', claim.claimName);
    if (existsSync(directory)) return directory;
    mkdirSync(directory, { recursive: true });
    await runCommand('mkfs.ext4', ['-q', `${directory}.image`, '4G']);
    await runCommand('mount', ['-o', 'loop', `${directory}.image`, directory]);
    await runCommand('chgrp', ['-R', String(fsGroup), directory]);
    await runCommand('chmod', ['-R', 'g+rwXs', directory]);
    return directory;
  }
  // The files of a Secret, and an emptyDir, last only as long as their pod.
  const directory = mkdtempSync(join(workDirectory, 'volume-'));
  if (secret !== undefined) {
    const source = join(secretsDirectory, secret.secretName);
    const files = readdirSync(source).map((name) => join(source, name));
    const options = [`--group=${fsGroup}`, `--mode=${secret.defaultMode.toString(8)}`];
    await runCommand('install', [...options, ...files, directory]);
  }
  chmodSync(directory, 0o777);
  return directory;
}

/** Like the kubelet, this probe does not verify the certificate. */
async function expectProbePasses(url: string): Promise<void> {
  const options = {
    rejectUnauthorized: false,
    agent: false,
    signal: AbortSignal.timeout(probeMsMax),
  };
  const [response] = (await once(get(url, options), 'response')) as [IncomingMessage];
  expect(response.statusCode, `${url}: ${await text(response)}`).to.equal(200);
}

export class Kubelet {
  private readonly network: Network;
  private readonly addresses = new Map<string, string>();
  private addressCount = 0;

  constructor(network: Network) {
    this.network = network;
    const lines = [
      `nameserver ${nameServerAddress}`,
      `search ${serviceDomain} svc.cluster.local cluster.local`,
      'options ndots:5',
    ];
    writeFileSync(resolverFile, `${lines.join('\n')}\n`);
  }

  findAddress({ name }: Pod): string {
    const address = this.addresses.get(name);
    if (address === undefined) throw new Error(`${name} was never started`);
    return address;
  }

  /** Starts a pod, by default at an address that none has had. Its name stays as it is until `publish`. */
  async start(pod: Pod, address = this.takeAddress()): Promise<void> {
    const args = await this.prepare(pod, address);
    await podman('run', '--detach', ...args);
  }

  /** Runs the pod of a Job to its end, and rejects if it fails. */
  async complete(pod: Pod): Promise<void> {
    await runOrExplain('podman', ['run', '--rm', ...(await this.prepare(pod, this.takeAddress()))]);
  }

  /** Points the pod's name at its address. */
  publish(pod: Pod): void {
    if (pod.host !== undefined) this.network.names.point(pod.host, this.findAddress(pod));
  }

  /** Stops and removes the pod. Its name keeps its former address, as it does in a DNS cache. */
  async delete({ name }: Pod): Promise<void> {
    await podman('stop', name);
    await expectGracefulExit(name);
    await podman('rm', name);
    await this.network.unplug(name);
  }

  async waitForProbe(pod: Pod, probe: 'readinessProbe' | 'livenessProbe'): Promise<void> {
    const url = findProbeUrl(pod, probe, this.findAddress(pod));
    if (url !== undefined)
      await waitUntil(`${pod.name} passes its ${probe}`, () => expectProbePasses(url));
  }

  /** Waits until the name of each pod has been looked up again. */
  async waitForLookups(pods: readonly Pod[]): Promise<void> {
    const { queryCounts } = this.network.names;
    queryCounts.clear();
    await waitUntil('the names are looked up', () => {
      expect([...queryCounts.keys()]).to.include.members(pods.map(({ host }) => host));
    });
  }

  private takeAddress(): string {
    return toAddress(100 + this.addressCount++);
  }

  private async prepare(pod: Pod, address: string): Promise<readonly string[]> {
    this.addresses.set(pod.name, address);
    const namespace = await this.network.plugIn(pod.name, address);
    const sources = new Map<string, string>();
    for (const volume of pod.volumes)
      sources.set(volume.name, await provideVolume(volume, pod.spec.securityContext.fsGroup));
    return [
      `--network=ns:${namespace}`,
      `--volume=${resolverFile}:/etc/resolv.conf:ro`,
      ...toPodmanArguments(pod, sources),
    ];
  }
}
