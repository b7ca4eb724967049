# Copy this to .github/workflows, and set the variable CORTEN_PACKAGES to the URL of Corten's signed packages.
name: chart
on: [push, pull_request]
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
    - uses: actions/checkout@v7
    - name: Install Corten
      env:
        PACKAGES: ${{ vars.CORTEN_PACKAGES }}
      run: |
        curl -fsSLO "$PACKAGES/install.sh"
        sudo apt-get update
        sudo apt-get install -y passt
        sudo sh install.sh "$PACKAGES"
    - name: Get the image
      run: docker pull busybox:1.37 # or: docker build
    - name: Test the chart
      run: sudo corten cluster run --nodes 2 --load busybox:1.37 -- examples/testing/ci/test-chart.sh busybox:1.37
