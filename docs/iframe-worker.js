// The theme searches in a web worker, and browsers start none for a page that is opened from a disk.
// There, a hidden frame runs the worker's script.
class FrameWorker extends EventTarget {
  constructor(url) {
    super();
    const script = document.createElement("script");
    script.src = url;
    const frame = document.createElement("iframe");
    frame.hidden = true;
    frame.srcdoc = script.outerHTML;
    this.scope = new Promise((resolve) => {
      frame.onload = () => {
        frame.contentWindow.postMessage = (data) => deliver(data, this);
        resolve(frame.contentWindow);
      };
    });
    document.body.append(frame);
  }

  postMessage(data) {
    this.scope.then((scope) => deliver(data, scope));
  }
}

function deliver(data, receiver) {
  receiver.dispatchEvent(new MessageEvent("message", { data }));
}

if (location.protocol === "file:") {
  window.Worker = FrameWorker;
}
