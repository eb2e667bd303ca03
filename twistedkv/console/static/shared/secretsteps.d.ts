// The server generates this module from keyspace/redaction.py.
type Step = [action: "find" | "replace" | "lower" | "reverse", pattern: string, replacement: string];
export const NAME_STEPS: Step[];
export const VALUE_STEPS: Step[];
