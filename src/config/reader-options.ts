/** Validates the options that go with `--role reader`. */
import { formatAddress, type Address } from './address.js';

interface ReaderOptions {
  readonly clientAddress: Address;
  readonly seeds: readonly string[];
  readonly initialCluster: readonly unknown[];
  readonly instances?: number | 'auto' | undefined;
}

/** Explains why the read replica at this client address must not be listed in `--seeds`. */
export function describeReaderSeed(address: string): string {
  return `${address} is a read replica, which cannot be a seed because seeds vote: remove it from --seeds on all nodes`;
}

/** Reports each option that a read replica cannot have. */
export function validateReaderOptions(
  { clientAddress, seeds, initialCluster, instances = 1 }: ReaderOptions,
  problem: (option: keyof ReaderOptions, message: string) => void,
): void {
  const own = formatAddress(clientAddress);
  if (seeds.includes(own)) problem('seeds', describeReaderSeed(own));
  if (initialCluster.length > 0)
    problem('initialCluster', 'lists voters, and this node is a read replica: use join instead');
  if (instances !== 1)
    problem('instances', 'would copy every shard to each instance of a read replica: leave it out');
}
