# Applies main to staging, and then to production. Each GitHub environment holds its own editor contexts:
# restrict it to the main branch, so that pull requests cannot read them.
name: apply
on:
  push:
    branches: [main]
permissions:
  contents: read
concurrency: apply
jobs:
  apply:
    runs-on: self-hosted
    strategy:
      max-parallel: 1 # in order; a failure in staging cancels production
      matrix:
        cluster: [staging, production]
    environment: ${{ matrix.cluster }}
    env:
      VALUES: environments/${{ matrix.cluster }}.env
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - name: Platform
        env:
          PYSERVE_CONTEXT_DATA: ${{ secrets.PLATFORM_CONTEXT }}
        run: pyservectl apply cluster.yaml --var-file "$VALUES" -m "$GITHUB_SHA"
      - name: Shop
        env:
          PYSERVE_CONTEXT_DATA: ${{ secrets.SHOP_CONTEXT }}
          SHOP_API_TOKEN: ${{ secrets.SHOP_API_TOKEN }}
        run: pyservectl apply teams/shop --var-file "$VALUES" -m "$GITHUB_SHA"
      - name: Blog
        if: ${{ !cancelled() }} # one team's mistake does not block another
        env:
          PYSERVE_CONTEXT_DATA: ${{ secrets.BLOG_CONTEXT }}
        run: pyservectl apply teams/blog --var-file "$VALUES" -m "$GITHUB_SHA"
