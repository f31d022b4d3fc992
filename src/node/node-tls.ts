/**
 * Sets up a node's TLS: its certificate, its listening ports, its outgoing connections, and the
 * warnings for operators.
 */
import { dialPlain, type Dial } from '../runtime/network/dial.js';
import type { StatusReply } from '../../proto/messages.js';
import { TlsPorts } from '../auth/accept.js';
import { CertificateError, Credentials } from '../auth/credentials.js';
import { createTlsDialer } from '../auth/dial.js';
import { formatAddress } from '../config/address.js';
import type { Config } from '../config/config.js';
import { listExposedAddresses } from '../config/exposure.js';
import type { Cancel, Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';

const dayMs = 86_400_000;
/** The node warns when its certificate expires within this many days. */
const expiryWarningDays = 30;
const peersRejectWarning = 'no other node can work with this one';

export interface NodeTlsOptions {
  readonly config: Config;
  readonly clock: Clock;
  readonly log: Log;
}

export class NodeTls {
  /** The TLS settings for the listening ports, or undefined if the node runs without TLS. */
  readonly ports: TlsPorts | undefined;
  /** Opens a connection to another node, with TLS if it is configured. */
  readonly dial: Dial = dialPlain;
  private readonly options: NodeTlsOptions;
  private readonly credentials: Credentials | undefined;
  private readonly timerCancels: Cancel[] = [];

  /**
   * Loads the certificate. Throws an error that names the file and the remedy if the certificate is
   * unusable.
   */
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

  /**
   * Checks at startup that other nodes would accept the certificate, and rejects if not. A single
   * node only logs a warning, because it can still serve clients.
   */
  async verify(): Promise<void> {
    const { config, log } = this.options;
    await this.credentials?.verify();
    const problem = this.credentials?.problem;
    if (problem === undefined) return;
    const otherSeeds = config.seeds.filter((seed) => seed !== formatAddress(config.clientAddress));
    if (config.initialCluster.length > 1 || config.join.length > 0 || otherSeeds.length > 0) {
      this.close();
      throw new CertificateError(problem);
    }
    log('warn', { problem }, peersRejectWarning);
  }

  /** The number of open unencrypted connections. */
  get plainConnections(): number {
    return this.ports?.plainConnections ?? 0;
  }

  /** The days until the certificate or a CA in its chain expires, or Infinity without TLS. */
  get daysLeft(): number {
    if (this.credentials === undefined) return Infinity;
    return (this.credentials.expiresAtMs - this.options.clock.wallMs()) / dayMs;
  }

  /** True if the node has no TLS and listens on an address that other machines can reach. */
  get isExposed(): boolean {
    return this.ports === undefined && listExposedAddresses(this.options.config).length > 0;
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
    const { config } = this.options;
    const { tls } = config;
    const found: string[] = [];
    const [exposed] = this.isExposed ? listExposedAddresses(config) : [];
    if (exposed !== undefined)
      found.push(
        `${formatAddress(exposed)} can be reached from other machines, and has no TLS: ` +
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
      const expires = `expires in ${Math.max(0, Math.floor(this.daysLeft))} days`;
      const text =
        expiry?.ca === undefined
          ? `the certificate in ${tls} ${expires}: make a new one with \`quorate cert node\``
          : `the CA '${expiry.ca}' of the certificate in ${tls} ${expires}: renew the CA and the certificate`;
      found.push(`${text}, the node reloads it without a restart`);
    }
    return found;
  }

  private logWarnings(): void {
    for (const text of this.warnings()) this.options.log('warn', {}, text);
  }
}
