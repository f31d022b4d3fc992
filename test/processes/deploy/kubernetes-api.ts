/**
 * Runs a Kubernetes API server with its etcd on loopback, and optionally two controllers. No pod
 * runs, so a test reports their status in place of the kubelet.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { request } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { freePorts } from '../../../src/testing/ports.js';
import { execute, namespace, type Manifest } from './deploy-files.js';

const waitMsMax = 120_000;

export interface Pod {
  readonly metadata: { readonly name: string; readonly uid: string };
  readonly status: { readonly phase: string };
}

const podsPath = `/api/v1/namespaces/${namespace}/pods`;

export class KubernetesApi {
  private readonly directory = mkdtempSync(join(tmpdir(), 'quorate-kubernetes-'));
  private readonly kubeconfig = join(this.directory, 'kubeconfig');
  private readonly token = randomUUID();
  private readonly children: ChildProcess[] = [];
  private port = 0;
  private log = '';

  /** Starts the servers, and creates a namespace that admits only pods of the "restricted" standard. */
  async start(): Promise<void> {
    const [etcdPort, peerPort, port = 0] = await freePorts(3);
    this.port = port;
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
    writeFileSync(join(this.directory, 'key'), privateKey.export({ type: 'sec1', format: 'pem' }));
    writeFileSync(join(this.directory, 'tokens'), `${this.token},test,test,system:masters\n`);
    const etcd = `http://127.0.0.1:${etcdPort}`;
    this.spawn('etcd', {
      'listen-client-urls': etcd,
      'advertise-client-urls': etcd,
      'listen-peer-urls': `http://127.0.0.1:${peerPort}`,
    });
    this.spawn('kube-apiserver', {
      'etcd-servers': etcd,
      'bind-address': '127.0.0.1',
      'advertise-address': '127.0.0.1',
      'endpoint-reconciler-type': 'none',
      'secure-port': String(port),
      'cert-dir': '.',
      'token-auth-file': 'tokens',
      'service-cluster-ip-range': '10.0.0.0/24',
      'service-account-issuer': 'https://issuer.invalid',
      'service-account-key-file': 'key',
      'service-account-signing-key-file': 'key',
      // No controller runs that would create the default service account.
      'disable-admission-plugins': 'ServiceAccount',
    });
    await this.waitFor('the API server', () => this.send('GET', '/readyz').catch(() => undefined));
    const labels = { 'pod-security.kubernetes.io/enforce': 'restricted' };
    await this.send('POST', '/api/v1/namespaces', { metadata: { name: namespace, labels } });
  }

  /** Starts the controllers that create and delete the pods of StatefulSets and Jobs. */
  startControllers(): void {
    const cluster = {
      server: `https://127.0.0.1:${this.port}`,
      'certificate-authority': 'apiserver.crt',
    };
    const config = {
      clusters: [{ name: 'test', cluster }],
      users: [{ name: 'test', user: { token: this.token } }],
      contexts: [{ name: 'test', context: { cluster: 'test', user: 'test', namespace } }],
      'current-context': 'test',
    };
    writeFileSync(this.kubeconfig, JSON.stringify(config), { mode: 0o600 });
    this.spawn('kube-controller-manager', {
      kubeconfig: this.kubeconfig,
      controllers: 'statefulset,job',
      'leader-elect': 'false',
      'secure-port': '0',
    });
  }

  /** Runs helm against this server. `startControllers` must have been called. */
  async helm(args: readonly string[]): Promise<void> {
    const env = { PATH: process.env['PATH'], HOME: this.directory };
    await execute('helm', [...args, '--kubeconfig', this.kubeconfig], { env, timeout: waitMsMax });
  }

  /** Waits for a pod with this name prefix that has no status yet, gives it one, and returns its uid. */
  async runPod(prefix: string, phase: string, isReady = false): Promise<string> {
    const { metadata } = await this.waitFor(`a new pod ${prefix}`, async () =>
      (await this.listPods()).find(
        (pod) => pod.metadata.name.startsWith(prefix) && pod.status.phase === 'Pending',
      ),
    );
    const conditions = [{ type: 'Ready', status: isReady ? 'True' : 'False' }];
    await this.send('PATCH', `${podsPath}/${metadata.name}/status`, {
      status: { phase, conditions },
    });
    return metadata.uid;
  }

  async listPods(): Promise<readonly Pod[]> {
    return (JSON.parse(await this.send('GET', podsPath)) as { items: Pod[] }).items;
  }

  async deletePod(name: string): Promise<void> {
    await this.send('DELETE', `${podsPath}/${name}`);
  }

  /** Waits until the controller has acted on the StatefulSet's latest generation, and returns that. */
  waitForController(name: string): Promise<number> {
    const path = `/apis/apps/v1/namespaces/${namespace}/statefulsets/${name}`;
    return this.waitFor('the StatefulSet controller', async () => {
      const { metadata, status } = JSON.parse(await this.send('GET', path)) as {
        metadata: { generation: number };
        status: { observedGeneration?: number };
      };
      return status.observedGeneration === metadata.generation ? metadata.generation : undefined;
    });
  }

  /** Rejects if the server would refuse the object, or warn about it. */
  async dryRun(manifest: Manifest): Promise<void> {
    const group = manifest.apiVersion === 'v1' ? 'api' : 'apis';
    const path = `/${group}/${manifest.apiVersion}/namespaces/${namespace}/${manifest.kind.toLowerCase()}s`;
    await this.send('POST', `${path}?dryRun=All&fieldValidation=Strict`, manifest);
  }

  async stop(): Promise<void> {
    for (const child of this.children) if (child.kill('SIGKILL')) await once(child, 'exit');
    rmSync(this.directory, { recursive: true, force: true });
  }

  private async waitFor<T>(what: string, find: () => Promise<T | undefined>): Promise<T> {
    const deadline = performance.now() + waitMsMax;
    for (;;) {
      const found = await find();
      if (found !== undefined) return found;
      if (performance.now() > deadline || this.children.some(({ exitCode }) => exitCode !== null))
        throw new Error(`gave up waiting for ${what}:\n${this.log}`);
      await sleep(200);
    }
  }

  private spawn(program: string, flags: Readonly<Record<string, string>>): void {
    const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
    const child = spawn(program, args, {
      cwd: this.directory,
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    child.stderr.on('data', (piece) => (this.log = `${this.log}${piece}`.slice(-4000)));
    this.children.push(child);
  }

  private async send(method: string, path: string, body?: object): Promise<string> {
    const type = method === 'PATCH' ? 'application/merge-patch+json' : 'application/json';
    const sent = request(`https://127.0.0.1:${this.port}${path}`, {
      method,
      ca: readFileSync(join(this.directory, 'apiserver.crt')),
      headers: { authorization: `Bearer ${this.token}`, 'content-type': type },
    }).end(JSON.stringify(body));
    const [response] = (await once(sent, 'response')) as [IncomingMessage];
    const { statusCode = 0, headers } = response;
    const reply = await text(response);
    if (statusCode >= 300) throw new Error(`${path}: ${reply}`);
    if (headers.warning !== undefined) throw new Error(`${path}: ${headers.warning}`);
    return reply;
  }
}
