/**
 * The client port of a node that has no id yet. It answers Admin.Discover, and refuses every other
 * RPC with a retryable error that says what the node is waiting for. Without `--insecure`, a caller on
 * another machine needs a certificate for Discover too.
 */
import { serviceDefinition } from '../../../proto/definitions.js';
import { GrpcPort, type GrpcPortOptions } from '../../api/grpc/grpc-port.js';
import { createMethodTable } from '../../api/grpc/method-table.js';
import { AccessControl } from '../../auth/access.js';
import { identifyPeer, type Identity } from '../../auth/identity.js';
import { emptyPermissions } from '../../auth/permissions.js';
import type { Config } from '../../config/config.js';
import { defaultLimits } from '../../config/limits.js';
import { unavailableError, type KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { Deadlines } from '../../router/calls/deadlines.js';
import type { UnaryMethod } from '../../router/calls/unary.js';
import type { NodeReport } from './report.js';

const closeGraceMs = 200;

export interface WaitingPortOptions extends Pick<
  GrpcPortOptions,
  'server' | 'host' | 'port' | 'tls' | 'budget'
> {
  readonly config: Pick<Config, 'insecure' | 'tlsName'>;
  readonly clock: Clock;
  readonly dataDirectory: string;
  /** The node's current report, and what it is waiting for. */
  readonly source: { readonly report: NodeReport; readonly reason: string };
}

/**
 * Turns a caller without a certificate away with the port's retryable error. The caller may have a token
 * that the cluster accepts, so it should try another node.
 */
class WaitingAccessControl extends AccessControl {
  private readonly createError: () => KvError;

  constructor({ config, clock }: WaitingPortOptions, createError: () => KvError) {
    super({
      permissions: () => emptyPermissions,
      isCurrent: () => true,
      identify: (socket) => identifyPeer(socket, config.tlsName),
      isInsecure: config.insecure,
      wallMs: () => clock.wallMs(),
      onDenied: () => undefined,
    });
    this.createError = createError;
  }

  override requireCertificate(identity: Identity | undefined): void {
    if (identity === undefined || identity.kind === 'rejected') throw this.createError();
    super.requireCertificate(identity);
  }
}

/** Opens the port, and returns the function that closes it. Rejects if the address is in use. */
export async function openWaitingPort(options: WaitingPortOptions): Promise<() => Promise<void>> {
  const { clock, source } = options;
  const createError = (): KvError =>
    unavailableError(`this node is not in a cluster yet: ${source.reason}`, { retryAfterMs: 200 });
  const refuse = (): Promise<never> => Promise.reject(createError());
  const watchKeys = (): never => {
    throw createError();
  };
  const refuseUnary: UnaryMethod = (_request, _call, done) => {
    done(createError(), undefined);
  };
  const unaryMethods = new Map(
    Object.values(serviceDefinition('KV'))
      .filter(({ responseStream }) => !responseStream)
      .map(({ path }) => [path, refuseUnary]),
  );
  const adminNames = Object.keys({ ...serviceDefinition('Admin'), ...serviceDefinition('Backup') });
  const accessControl = new WaitingAccessControl(options, createError);
  const terms = { limits: defaultLimits, clock, deadlines: new Deadlines(clock), accessControl };
  const methods = createMethodTable({
    limits: terms.limits,
    unaryMethods,
    streamMethods: { scan: refuse, range: refuse, pipeline: refuse, watch: refuse, watchKeys },
    adminMethods: {
      ...Object.fromEntries(adminNames.map((name) => [name, refuse])),
      Discover: () => Promise.resolve(source.report),
    },
  });
  const grpc = await GrpcPort.open({ ...options, terms, methods, onCall: () => () => undefined });
  return async () => {
    grpc.health.close();
    await grpc.close(closeGraceMs);
    terms.deadlines.close();
  };
}
