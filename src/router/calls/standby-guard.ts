/**
 * Refuses the requests of clients on a standby cluster, whose slots serve nothing until its
 * promotion. Without this guard a request would wait for its slot as during a migration, and a
 * command over all keys, such as DBSIZE, could answer as if the cluster were empty.
 *
 * It also refuses them on a primary that a planned promotion has closed, whose data may be outdated.
 */
import { isStandby } from '../../meta/topology/standby.js';
import type { Topology } from '../../meta/topology/topology.js';
import { unavailableError, type KvError } from '../../runtime/errors.js';
import { closedError } from '../../shard/base/shard-errors.js';
import { rpcsByPath } from '../../wire/rpc.js';
import type { UnaryMethod, UnaryMethods } from './unary.js';

/** Clients retry the refusal, and so continue by themselves once the standby is promoted. */
const retryAfterMs = 500;

/** Returns KV_UNAVAILABLE if the cluster is a standby or is closed, and undefined if it serves keys. */
export function findStandbyRefusal(topology: Topology): KvError | undefined {
  if (topology.closure !== undefined) return closedError();
  if (!isStandby(topology)) return undefined;
  return unavailableError(
    `cluster '${topology.clusterId}' is a standby, and serves no keys until it is promoted: ` +
      'connect to its primary, or run quorate standby promote',
    { retryAfterMs },
  );
}

/**
 * Makes the RPCs that access keys fail while `findRefusal` returns an error. A forwarded call passes,
 * because the forwarding node has checked it, and may have learned of the promotion earlier.
 */
export function guardKeyMethods(
  methods: UnaryMethods,
  findRefusal: () => KvError | undefined,
): UnaryMethods {
  const guard =
    (handle: UnaryMethod): UnaryMethod =>
    (request, call, done) => {
      const refusal = call.forwarded ? undefined : findRefusal();
      if (refusal === undefined) handle(request, call, done);
      else done(refusal, undefined);
    };
  return new Map(
    Array.from(methods, ([path, handle]) => [
      path,
      rpcsByPath.get(path)?.permission === 'keys' ? guard(handle) : handle,
    ]),
  );
}
