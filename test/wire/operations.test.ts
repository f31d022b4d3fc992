import { expect } from 'chai';
import { bodyOf, operationKinds, resultOf } from '../../src/wire/operations.js';

describe('operations and their results', () => {
  it('are recognised for every kind', () => {
    for (const kind of operationKinds) {
      expect(bodyOf({ [kind]: {} })).to.deep.equal({ kind, request: {} });
      expect(resultOf({ [kind]: {} })).to.deep.equal({ kind, reply: {} });
    }
  });
});
