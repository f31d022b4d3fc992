/** Derives a node's request limits from its options and from the cluster level. */
import type { Config } from './config.js';
import { baseClusterLevel, type ClusterFeatures } from './level.js';
import {
  computeCommandMessageBytesMax,
  defaultLimits,
  resolveValueLimits,
  stepBytesMax,
  type ApiLimits,
  type ValueLimits,
} from './limits.js';
import { divideMemory } from './memory-budget.js';

/** The limits that depend on the level are getters, so that an upgrade raises them without a restart. */
export function buildApiLimits(config: Config, features: ClusterFeatures): ApiLimits {
  const { keyBytesMax, batchLengthMax = defaultLimits.batchLengthMax } = config;
  const { grpcInputBytes, watchOutputBytes } = divideMemory(config);
  const [old, raised] = [resolveValueLimits(config, baseClusterLevel), resolveValueLimits(config)];
  const getCurrent = (): ValueLimits => (features.has('largeValues') ? raised : old);
  const commandMessageBytesMax = computeCommandMessageBytesMax(config);
  return {
    ...defaultLimits,
    unfinishedBytesMax: Math.max(grpcInputBytes, commandMessageBytesMax + raised.requestBytesMax),
    unreadWatchBytesMax: watchOutputBytes,
    keyBytesMax,
    requestBytesMax: raised.requestBytesMax,
    commandMessageBytesMax,
    batchLengthMax,
    redisArgumentsMax: config.batchLengthMax ?? defaultLimits.redisArgumentsMax,
    stepBytesMax: stepBytesMax(raised.requestBytesMax, batchLengthMax),
    get valueBytesMax() {
      return getCurrent().valueBytesMax;
    },
    get redisStringBytesMax() {
      return getCurrent().redisStringBytesMax;
    },
    get redisRequestBytesMax() {
      return getCurrent().redisRequestBytesMax;
    },
    get canExpandStrings() {
      return getCurrent().canExpandStrings;
    },
  };
}
