// Files that the user saves or chooses.

/** Let the browser save data as a file. @param {string} name @param {BlobPart[]} parts */
export function saveFile(name, parts) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000); // browsers do not say when they have read it
}
