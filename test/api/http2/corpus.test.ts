import { join } from 'node:path';
import { expect } from 'chai';
import { projectRoot } from '../../../scripts/project-root.js';
import { checkInput } from './fuzzing/check-input.js';
import { Corpus, corpusPath, readInputs } from './fuzzing/corpus.js';

describe('the saved inputs of the HTTP/2 fuzzer (`npm run fuzz`)', () => {
  it('are parsed alike by the server and by simple reference parsers, and violate no connection invariant', async () => {
    const inputs = readInputs(join(projectRoot, corpusPath));
    expect(inputs.length).to.be.greaterThan(100);
    for (const [at, input] of inputs.entries())
      await checkInput(input).catch((cause: unknown) => {
        throw new Error(`${corpusPath}:${at + 1}: ${String(cause)}`, { cause });
      });
  });

  it('are reduced to the shortest input per covered code block, without those that only change how often a block runs', () => {
    const corpus = new Corpus();
    corpus.offer(Buffer.from('long'), ['a*1']);
    corpus.offer(Buffer.from('s'), ['a*1']);
    corpus.offer(Buffer.from('nothing new'), ['a*1']);
    corpus.offer(Buffer.from('often'), ['a*3']);
    corpus.offer(Buffer.from('skips'), ['a*0']);
    expect(corpus.inputs.map(String)).to.deep.equal(['s', 'often', 'skips']);
    expect(corpus.essence().map(String)).to.deep.equal(['s', 'skips']);
  });
});
