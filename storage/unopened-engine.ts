/**
 * Stands in for a database that is too damaged to open, so that its node can still vote and store log
 * entries. It holds the lock on the directory, changes no file, and fails every access.
 */
import type { DamageHandler, Engine, EngineBatch, StateDamaged } from './engine.js';
import { OperationList } from './operation-list.js';
import type { DirectoryLock } from './socket-lock.js';

export function createUnopenedEngine(damage: StateDamaged, lock: DirectoryLock): Engine {
  let handleDamage: DamageHandler = () => damage;
  const fail = (): never => {
    throw handleDamage(damage);
  };
  const reject = (): Promise<never> => Promise.reject(handleDamage(damage));
  return {
    setDamageHandler: (handler) => {
      handleDamage = handler;
    },
    getMany: reject,
    getManyWithinBytes: reject,
    iterate: fail,
    openSnapshot: fail,
    openScan: reject,
    runTask: reject,
    batch: (): EngineBatch => new OperationList(),
    write: reject,
    clear: reject,
    reclaimSpace: () => Promise.resolve(),
    backlog: () => 0,
    statistics: () => ({}),
    close: () => lock.close(),
  };
}
