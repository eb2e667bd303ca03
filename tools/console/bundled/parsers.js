// CodeMirror's parsers. They are enough to colour a value that is only read.
export { highlightCode, tagHighlighter, tags } from "@lezer/highlight";
export { parser as jsonParser } from "@lezer/json";
export { parser as yamlParser } from "@lezer/yaml";
