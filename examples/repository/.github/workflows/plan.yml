# Comments on a pull request with its effect on each cluster.
# The runner needs pyservectl, the GitHub CLI and a route to the control nodes.
name: plan
on: pull_request
permissions:
  contents: read
  pull-requests: write
concurrency:
  group: plan-${{ github.ref }}
  cancel-in-progress: true
jobs:
  plan:
    if: github.event.pull_request.head.repo.full_name == github.repository # forks get no secrets
    runs-on: self-hosted
    strategy:
      fail-fast: false
      matrix:
        include:
          - {cluster: staging, context: PLANNER_STAGING}
          - {cluster: production, context: PLANNER_PRODUCTION}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - name: Plan
        env:
          PYSERVE_CONTEXT_DATA: ${{ secrets[matrix.context] }}
          VALUES: environments/${{ matrix.cluster }}.env
        run: |
          failed=0
          plan() {
            code=0
            pyservectl plan "$@" --var-file "$VALUES" --untrusted --detailed-exitcode -o markdown || code=$?
            [ $code = 0 ] || [ $code = 3 ] || failed=1
            echo
          }
          {
            plan cluster.yaml
            plan teams/shop --team shop
            plan teams/blog --team blog
          } > "$RUNNER_TEMP/plan.md"
          exit $failed
      - name: Comment
        if: ${{ !cancelled() }}
        env:
          GH_TOKEN: ${{ github.token }}
          NUMBER: ${{ github.event.pull_request.number }}
        run: gh pr comment "$NUMBER" --body-file "$RUNNER_TEMP/plan.md"
