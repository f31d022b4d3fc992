/** MODULE, whose list is always empty, because Quorate does not support Redis modules. */
import type { NodeCommand } from '../../definition/command.js';
import { array } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { defineContainer } from '../support/subcommands.js';

export const moduleCommand: NodeCommand = defineContainer(
  createCommandBuilder('server'),
  'module',
  {
    list: {
      arity: 2,
      help: ['', 'List the modules, of which there are none.'],
      execute: () => array([]),
    },
  },
  { permission: 'user', forbiddenInScripts: true },
);
