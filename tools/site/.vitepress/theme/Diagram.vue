<!-- Draws a Mermaid diagram, as GitHub does. Only a page that has one loads the library. -->
<script setup>
import { onMounted, ref, useId } from 'vue';
import library from '@mermaid-js/tiny/dist/mermaid.tiny.js?url';

const { source } = defineProps(['source']);
const id = useId();
const svg = ref('');

onMounted(() => {
  const script = document.createElement('script');
  script.src = library;
  script.onload = async () => {
    svg.value = (await window.mermaid.render(id, decodeURIComponent(source))).svg;
  };
  document.head.append(script);
});
</script>

<template>
  <div class="diagram" v-html="svg" />
</template>
