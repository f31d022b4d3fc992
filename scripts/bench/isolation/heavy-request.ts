/** The definition of a case of `--only neighbours`. */
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import type { GrpcConnection } from '../coordination/grpc-connection.js';
import type { RespConnection } from '../load/resp-connection.js';
import type { FixtureUse, Sizes } from './fixtures.js';

/** The heavy client. Its connections are new for each case, and go to a node that leads no shard. */
export interface HeavyClient {
  readonly sizes: Sizes;
  readonly redis: RespConnection;
  readonly grpc: GrpcConnection;
  readonly cluster: LocalCluster;
}

export interface PreparedRequest {
  /** A key of the request, whose slot one group of bystanders shares. */
  readonly key: string;
  /** Sends the request, and resolves with a summary of its reply. Only this step is measured. */
  send(): Promise<string>;
}

export interface HeavyRequest {
  readonly name: string;
  /** The Redis commands that the request measures. */
  readonly commands: readonly string[];
  readonly database: number;
  readonly uses: readonly FixtureUse[];
  /** Matches the error that the request may get, because it can exceed a limit. */
  readonly refusal?: RegExp;
  /** True if the request deletes the keys of the bystanders and all fixtures. */
  readonly isFlush?: boolean;
  prepare(client: HeavyClient): PreparedRequest | Promise<PreparedRequest>;
}
