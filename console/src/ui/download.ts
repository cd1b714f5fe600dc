/** Saves text as a file. Unusual characters in the name become underscores. */
export function download(name: string, type: string, parts: BlobPart[]): void {
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(new Blob(parts, { type }));
  anchor.download = name.replace(/[^\p{L}\p{M}\p{N}_.-]/gu, "_");
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 60_000);
}
