import typescript from "typescript-eslint";

export default typescript.config(
  { ignores: ["braid", "dist", "google"] },
  {
    files: ["*.ts"],
    extends: [typescript.configs.recommendedTypeChecked],
    languageOptions: { parserOptions: { projectService: true } },
  },
);
