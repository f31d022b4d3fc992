/** TLS of one node: its certificate, its ports, its connections to others, and what the operator must know. */
import { dialPlain, type Dial } from '../../proto/dial.js';
import type { StatusReply } from '../../proto/messages.js';
import { TlsPorts } from '../auth/accept.js';
import { CertificateError, Credentials } from '../auth/credentials.js';
import { createTlsDialer } from '../auth/dial.js';
import { formatAddress } from '../config/address.js';
import type { Config } from '../config/config.js';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';

const dayMs = 86_400_000;
/** A certificate that ends within so many days is reported. */
const expiryWarningDays = 30;
const peersRejectWarning = 'no other node can work with this one';
const loopbackPattern = /^(127\.\d+\.\d+\.\d+|::1|localhost)$/;

export interface NodeTlsOptions {
  readonly config: Config;
  readonly clock: Clock;
  readonly log: Log;
}

export class NodeTls {
  /** Undefined: the node takes no TLS. */
  readonly ports: TlsPorts | undefined;
  readonly dial: Dial = dialPlain;
  private readonly options: NodeTlsOptions;
  private readonly credentials: Credentials | undefined;
  private readonly timerCancels: Cancel[] = [];

  /** Throws an error that names the file and the remedy when the certificate cannot be used. */
  constructor(options: NodeTlsOptions) {
    this.options = options;
    const { config, clock, log } = options;
    const { tls, tlsMode: mode, tlsName: nodeName } = config;
    if (tls !== undefined) {
      const remind = (): void => {
        this.logWarnings();
      };
      const credentials = new Credentials(tls, () => clock.wallMs(), nodeName);
      this.credentials = credentials;
      this.timerCancels.push(credentials.watch(clock, log), clock.every(dayMs, remind));
      this.ports = new TlsPorts({ credentials, mode, nodeName, clock, log });
      this.dial = createTlsDialer({ credentials, mode, nodeName });
    }
    this.logWarnings();
  }

  /** Called at the start. Rejects if other nodes would refuse the certificate. A single node can serve with it, and only warns. */
  async verify(): Promise<void> {
    const { config, log } = this.options;
    await this.credentials?.verify();
    const problem = this.credentials?.problem;
    if (problem === undefined) return;
    if (config.initialCluster.length > 1 || config.join.length > 0) {
      this.close();
      throw new CertificateError(problem);
    }
    log('warn', { problem }, peersRejectWarning);
  }

  /** Open connections that others could read. */
  get plainConnections(): number {
    return this.ports?.plainConnections ?? 0;
  }

  /** Days until the certificate or a CA of its chain expires; without one there is none to end. */
  get daysLeft(): number {
    if (this.credentials === undefined) return Infinity;
    return (this.credentials.expiresAtMs - this.options.clock.wallMs()) / dayMs;
  }

  /** Ports that other machines reach without TLS. */
  get isExposed(): boolean {
    const { listenHost, clientAddress, peerAddress } = this.options.config;
    const hosts = listenHost === '' ? [clientAddress.host, peerAddress.host] : [listenHost];
    return this.ports === undefined && hosts.some((host) => !loopbackPattern.test(host));
  }

  status(): Required<Pick<StatusReply, 'tls' | 'plainConnections' | 'warnings'>> {
    return {
      tls: this.ports?.options.mode ?? 'off',
      plainConnections: this.plainConnections,
      warnings: this.warnings(),
    };
  }

  close(): void {
    for (const stop of this.timerCancels) stop();
  }

  private warnings(): string[] {
    const { clientAddress, tls } = this.options.config;
    const found: string[] = [];
    if (this.isExposed)
      found.push(
        `${formatAddress(clientAddress)} can be reached from other machines, and has no TLS: ` +
          'start the node with --tls',
      );
    if (this.ports?.options.mode === 'prefer')
      found.push(
        `takes connections without TLS, ${this.plainConnections} are open: when no node has any, ` +
          'start each with --tls-mode require',
      );
    const { problem, expiry } = this.credentials ?? {};
    if (problem !== undefined) found.push(`${peersRejectWarning}: ${problem}`);
    if (this.daysLeft < expiryWarningDays) {
      const ends = `ends in ${Math.max(0, Math.floor(this.daysLeft))} days`;
      const text =
        expiry?.ca === undefined
          ? `the certificate in ${tls} ${ends}: make a new one with \`quorate cert node\``
          : `the CA '${expiry.ca}' of the certificate in ${tls} ${ends}: renew the CA and the certificate`;
      found.push(`${text}, the node takes it without a restart`);
    }
    return found;
  }

  private logWarnings(): void {
    for (const text of this.warnings()) this.options.log('warn', {}, text);
  }
}
