/** The values of a VM's key `keyboard`. */
export const KEYBOARDS = [
  { value: "be", label: "Belgian" },
  { value: "br", label: "Brazilian" },
  { value: "dk", label: "Danish" },
  { value: "gb", label: "English (UK)" },
  { value: "us", label: "English (US)" },
  { value: "fi", label: "Finnish" },
  { value: "fr", label: "French" },
  { value: "de", label: "German" },
  { value: "it", label: "Italian" },
  { value: "no", label: "Norwegian" },
  { value: "pl", label: "Polish" },
  { value: "pt", label: "Portuguese" },
  { value: "es", label: "Spanish" },
  { value: "se", label: "Swedish" },
  { value: "fr-ch", label: "Swiss French" },
  { value: "de-ch", label: "Swiss German" },
];
