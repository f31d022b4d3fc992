/** Defines `quorate demo`. */
import { Command } from 'commander';
import { runDemo } from './local/demo.js';
import { parseInteger } from './options.js';

export function demoCommand(): Command {
  return new Command('demo')
    .option('--keep', 'keep the cluster running until Ctrl-C')
    .option('--nodes <n>', 'number of nodes', '3')
    .option('--reshard', 'add two nodes and four shards under load, then rebalance')
    .action((flags: { keep?: boolean; nodes: string; reshard?: boolean }) => {
      const { keep = false, reshard = false } = flags;
      return runDemo({ keep, reshard, nodes: parseInteger('--nodes', flags.nodes, 1, 9) });
    });
}
