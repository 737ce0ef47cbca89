// Prints the value and the history of an Automerge file as JSON. NODE_PATH must lead to the package.
const Automerge = require("@automerge/automerge");

const document = Automerge.load(require("node:fs").readFileSync(process.argv[2]));
const history = Automerge.getHistory(document).map(({ change, snapshot }) => {
  return { actor: change.actor, message: change.message, time: change.time, value: snapshot };
});
// A wrapper such as ImmutableString would print like a string, so only plain values pass.
function plain(key, value) {
  const original = this[key];
  if (typeof original === "object" && original && ![Object, Array].includes(original.constructor)) {
    throw new Error(`${key} is a ${original.constructor.name}`);
  }
  return value;
}
console.log(JSON.stringify({ value: document, history }, plain));
